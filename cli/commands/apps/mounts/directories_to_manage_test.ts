import assert from "node:assert/strict";
import { directoriesToManage, type ManagedDirectoryFacts } from "./directories_to_manage.ts";

const PROJECT = ["/p/data/db", "/p/data/films", "/p/conf:ro", "/p/app.conf:ro"];
const FILE = ["/p/app.conf", "it is not a folder"] as const;

function choose(mounts: string[], facts: Partial<ManagedDirectoryFacts> = {}) {
  const mounted = mounts.map((text) => ({
    path: text.split(":")[0],
    isReadOnly: text.endsWith(":ro"),
    services: ["web"],
  }));
  return directoriesToManage(mounted, {
    projectDirectory: "/p",
    isProject: true,
    protectedServices: ["web"],
    managed: [],
    excluded: [],
    included: [],
    foreign: [],
    obstacles: new Map([FILE]),
    ...facts,
  });
}

Deno.test("any bind mount of a protected service converts the whole project, once", () => {
  for (const mounts of [PROJECT, ["/p/app.conf:ro"], ["/p"]]) {
    assert.deepEqual(choose(mounts).folders, ["/p"]);
  }
  assert.deepEqual(choose(PROJECT, { protectedServices: [] }).folders, []);
  assert.deepEqual(choose(PROJECT, { managed: ["/p"] }).folders, []);
});

Deno.test("if a project cannot be converted, its subdirectories are, but no single file", () => {
  const cases: Partial<ManagedDirectoryFacts>[] = [
    { excluded: ["/p/dumps"] },
    { obstacles: new Map<string, string>([FILE, ["/p", "a file system is mounted at /p/disk"]]) },
    { foreign: [{ path: "/p/mail", owner: "mail" }] },
    { foreign: [{ path: "/p/data/films", owner: "proxy", isMigrating: true }] },
    { managed: ["/p/earlier"] },
  ];
  for (const facts of cases) {
    assert.deepEqual(choose(PROJECT, facts), { folders: ["/p/data", "/p/conf"], obstacles: new Map([FILE]) });
  }
});

Deno.test("a directory that is excluded, or that another project uses, stays as it is", () => {
  for (
    const facts of [{ excluded: ["/p/data/films"] }, { foreign: [{ path: "/p/data/films", owner: "tv" }] }]
  ) {
    const { folders, obstacles } = choose(PROJECT, facts);
    assert.deepEqual(folders, ["/p/data/db", "/p/conf"]);
    assert.match(obstacles.get("/p/data/films")!, /it is excluded|tv uses it too/);
  }
});

Deno.test("outside a project, what is only read is converted only if it is included", () => {
  const mounts = ["/srv/up", "/srv/up/a", "/srv/certs/key:ro", "/var/log", "/run/db.sock"];
  assert.deepEqual(choose(mounts).folders, ["/srv/up"]);
  assert.deepEqual(choose(mounts, { included: ["/srv/certs"] }).folders, ["/srv/up", "/srv/certs"]);
  const home = { isProject: false, obstacles: new Map([["/p", "it is a home directory"]]) };
  assert.deepEqual(choose(PROJECT, home).folders, ["/p/data"]);
});

Deno.test("a directory around the project is never converted", () => {
  assert.deepEqual(choose(["/a", "/a/p/db"], { projectDirectory: "/a/p" }).folders, ["/a/p"]);
});
