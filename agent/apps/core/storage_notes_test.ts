import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import { fake } from "../../../tests/support/fake.ts";
import { type StorageFacts, storageNotes } from "./storage_notes.ts";

const DB = create(VmSpawnRequestSchema, {
  volumeCopies: 2,
  mounts: [{ type: "volume", source: "pg", target: "/data" }],
});

function node(name: string, tags: Record<string, string> = {}) {
  return { name, tags };
}

function notes(facts: Partial<StorageFacts>): string {
  const live = [node("n1"), node("n2"), node("n3"), node("n4", { copies: "no" })];
  const byDefault = { copies: 1, minCopies: 0 };
  return storageNotes([DB], { registerOf: () => undefined, live, byDefault, before: [], ...facts }).join(
    "\n",
  );
}

Deno.test("the plan names the nodes of a newly mirrored volume, or the candidates", () => {
  assert.match(notes({}), /^volume pg will be stored on n1, n2, n3 \(2 copies and a spare\); each write/);
  const live = ["n1", "n2", "n3", "n4"].map((name) => node(name));
  assert.match(notes({ live }), /on 3 of the nodes n1, n2, n3, n4 \(/);
  const registerOf = () => fake<Register>({ holderName: "n2", mirroring: undefined });
  assert.match(notes({ live, registerOf }), /on n2 and on 2 of the nodes n1, n3, n4 \(/);
  assert.equal(notes({ before: [DB] }), "");
});
