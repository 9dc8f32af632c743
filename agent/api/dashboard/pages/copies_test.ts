/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { AppStateSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type VolumeCopy, VolumeSchema } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { dataOf } from "./copies.ts";

/** Describes the one volume or directory of an application, which is on n1. */
function describe(
  { key = "data", copies, down = [], listed }: {
    key?: string;
    copies?: string;
    down?: string[];
    listed?: Omit<MessageInitShape<typeof VolumeSchema>, "$typeName">;
  },
): string {
  const copyStates = copies?.split(", ").map((each) => ({
    volume: key,
    node: each.slice(0, 2),
    state: each.slice(3) as VolumeCopy["state"],
  }));
  const service = { volumes: { [key]: "n1" }, copyStates };
  const app = create(AppStateSchema, { services: [{ name: "a", ...service }, { name: "b", ...service }] });
  const volumes = listed ? [create(VolumeSchema, { name: key, node: "n1", ...listed })] : [];
  const [data, ...others] = dataOf(app, {
    volumes,
    live: new Set(["n1", "n2"]).difference(new Set(down)),
    nowMs: 600_000,
  });
  assert.deepEqual([data.services, others], [["a", "b"], []]);
  const places = data.places.map(({ node, state }) => `${node} ${state}`.trim()).join(", ");
  return `${data.title} | ${data.tone} | ${data.verdict} | ${places} | ${data.notes.join(" ")}`;
}

Deno.test("a mirrored volume is safe only while all its copies are reachable and in sync", () => {
  const copies = "n1 in sync, n2 in sync";
  assert.equal(describe({ copies }), "data | good | 2 copies in sync | n1 in sync, n2 in sync | ");
  assert.equal(
    describe({ copies, down: ["n1"] }),
    "data | bad | 1 of 2 copies in sync | n1 unreachable, n2 in sync | New writes are only on n2.",
  );
  const behind = { copies: [{ node: "n2", state: "catching up" as const, progress: 0.4 }], minCopies: 2 };
  assert.match(describe({ copies, listed: behind }), /n2 catching up \(40 %\) \| Writes wait until 2 copies/);
  assert.match(describe({ copies, listed: { wantedCopies: 3 } }), /warn \| 2 of 3 copies in sync/);
  const spare = { copies: `${copies}, n2 in sync`, listed: { wantedCopies: 3, hasSpare: true } };
  assert.match(describe(spare), /good \| 2 copies and a spare in sync/);
});

Deno.test("a plain volume or a directory has no copy, and says whether it has a backup", () => {
  assert.match(describe({}), /^data \| warn \| No copy \| n1 \| "hypercore up --copies 2"/);
  assert.match(
    describe({ listed: {}, down: ["n1"] }),
    /bad \| No copy \| n1 unreachable \| No other node has a backup/,
  );
  assert.match(
    describe({ listed: { backups: [{ atMs: 300_000n, nodes: ["n2"] }] } }),
    /backup is 5 min old, on n2/,
  );
  assert.match(
    describe({ key: "/srv" }),
    /^Directory \/srv .* No copy .* Backups do not include bind mounts/,
  );
});
