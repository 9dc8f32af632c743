import assert from "node:assert/strict";
import { decideMounts, type MountFacts, type PathFacts, type PathMount } from "./decide.ts";
import type { ManagedDirectoryFacts } from "./directories_to_manage.ts";

/** What the machine has; other paths are those of other nodes. The project is /p. */
const MACHINE: Record<string, Partial<PathFacts>> = {
  "/p": {},
  "/p/data": {},
  "/p/data/conf": { isSmall: true },
  "/p/conf": { isSmall: true },
  "/p/media": {},
  "/p/app.db": { type: "file" },
  "/p/new": { type: "absent" },
  "/p/link": { realPath: "/p/data/conf", isSmall: true },
  "/p/out": { realPath: "/srv/data" },
  "/srv/data": {},
  "/srv/conf": { isSmall: true },
};
const NODES: Record<string, PathMount["nodes"]> = { many: "several", global: "each", far: "other" };
const MANAGE: ManagedDirectoryFacts = {
  projectDirectory: "/p",
  isProject: true,
  protectedServices: ["web", "db", "many"],
  managed: [],
  excluded: [],
  included: [],
  foreign: [],
  obstacles: new Map(),
};
const SITUATIONS = {
  home: {},
  elsewhere: { isInPlace: false },
  copies: { managedFacts: MANAGE },
  excluding: { managedFacts: { ...MANAGE, excluded: ["/p/media"] } },
  covered: { managed: ["/p"] },
} satisfies Record<string, Partial<MountFacts>>;

/** Mounts as `SERVICE:PATH[:ro]`, and their rows. */
const TABLE: [keyof typeof SITUATIONS, string, string][] = [
  ["home", "web:/p/data web:/p/app.db web:/p/new web:/srv/data web:/proc:ro", "real, real, real, real, real"],
  ["home", "web:/p/data db:/p/data:ro", "real"],
  ["home", "web:/p/conf:ro web:/srv/conf:ro web:/p/media:ro", "real with a copy, real with a copy, real"],
  ["home", "web:/p/conf:ro db:/p", "real, real"],
  ["home", "web:/p/link:ro db:/p/data", "real, real"],
  ["home", "many:/p/conf:ro many:/srv/conf:ro many:/proc:ro", "sent, sent, real"],
  ["home", "many:/p/conf:ro web:/p/conf:ro", "sent, real with a copy"],
  ["home", "many:/p/conf:ro many:/p/media:ro", "real with a copy, real"],
  ["home", "many:/p/new", "real"],
  ["home", "global:/p/conf:ro far:/p/media:ro", "sent, sent"],
  ["home", "global:/p/new global:/p/data", "filled, real"],
  ["home", "global:/p/new web:/p/new", "real"],
  ["elsewhere", "web:/p/conf:ro web:/p/media:ro web:/srv/other", "sent, sent, real"],
  ["elsewhere", "db:/p/data web:/p/data/conf:ro web:/p/app.db", "filled, filled, filled"],
  ["copies", "db:/p/data web:/p/app.db web:/p/conf:ro", "covered /p, covered /p, covered /p"],
  ["copies", "many:/p/conf:ro", "sent"],
  ["copies", "db:/p/out web:/srv/conf:ro", "covered /srv/data, real with a copy"],
  ["copies", "db:/srv/data:ro", "real for a reason"],
  ["copies", "unprotected:/p/data", "real"],
  ["excluding", "db:/p/data web:/p/media", "covered /p/data, real for a reason"],
  ["covered", "web:/p/new many:/p/conf:ro web:/p/out", "covered /p, sent, real"],
];

Deno.test("each path becomes a bind mount, a managed directory, a sent copy or a seed", () => {
  const paths = new Map(
    Object.entries(MACHINE).map(([path, facts]): [string, PathFacts] => [
      path,
      { realPath: path, links: [], type: "folder", isSmall: false, ...facts },
    ]),
  );
  for (const [situation, given, expected] of TABLE) {
    const mounts = given.split(" ").map((text): PathMount => {
      const [service, path, access] = text.split(":");
      const nodes = NODES[service] ?? "any";
      return {
        service,
        path,
        target: path,
        isReadOnly: access === "ro",
        isOfProject: /^\/p\b/.test(path),
        nodes,
      };
    });
    const rows = decideMounts(mounts, { isInPlace: true, managed: [], paths, ...SITUATIONS[situation] })
      .map(({ kind, folder, hasCopy, obstacle }) =>
        [kind, folder, hasCopy && "with a copy", obstacle && "for a reason"].filter(Boolean).join(" ")
      );
    assert.equal(rows.join(", "), expected, `${situation}: ${given}`);
  }
});
