import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppFoldersSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { claimsOf, depthIn } from "./claims.ts";

const claims = claimsOf(
  "shop",
  create(AppFoldersSchema, {
    volumes: [{ path: "/srv/a", volume: "shop.a", node: "n1" }, { path: "/srv/a/nfs" }],
    origins: [
      { volume: "shop.a", kind: "node", locations: [{ path: "/disk/a", node: "n1" }] },
      { volume: "shop.b", kind: "node", locations: [{ path: "/srv/b", node: "n1" }], isIncomplete: true },
      {
        volume: "shop.c",
        kind: "project",
        locations: [{ path: "/git/c", host: "laptop", projectPath: "c" }],
      },
      { volume: "shop.d.e", kind: "project", locations: [{ projectPath: "d/e" }] },
    ],
  }),
);

function depths(...places: Parameters<typeof depthIn>[1][]): string[] {
  return places.map((place) => claims.flatMap((claim) => depthIn(claim, place) ?? []).join());
}

Deno.test("a claim covers a complete volume's paths, except what was left out", () => {
  const paths = ["/srv/a", "/disk/a/x", "/srv", "/srv/ab", "/srv/a/nfs", "/disk/a/nfs/x", "/srv/b"];
  assert.deepEqual(depths(...paths.map((path) => ({ path }))), ["0", "1", "-1", "", "", "", ""]);
});

Deno.test("the same path on another machine is another folder", () => {
  assert.deepEqual(depths({ path: "/srv/a", node: "n1" }, { path: "/srv/a", node: "n2" }), ["0", ""]);
  assert.deepEqual(depths({ path: "/git/c", host: "laptop" }, { path: "/git/c", host: "ci" }), ["0", ""]);
});

Deno.test("all checkouts of an application stand for one project", () => {
  const at = (application: string, projectPath: string) => ({
    path: "/x",
    host: "ci",
    application,
    projectPath,
  });
  assert.deepEqual(depths(at("shop", "c/x"), at("shop", "d/e"), at("shop", "../c"), at("blog", "c")), [
    "1",
    "0",
    "",
    "",
  ]);
});
