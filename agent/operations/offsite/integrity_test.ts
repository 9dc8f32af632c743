import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { OffsiteProgressSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { duePart, parseDamage, withCheck } from "./integrity.ts";
import { READ_EVERY_MS, READ_PARTS } from "../../storage/backups/integrity/schedule.ts";
import { imageSnapshot } from "./saved_images.ts";

Deno.test("a failed check spares new backups only if all missing data is out of the index", () => {
  const unindexed = 'error for tree 0a:\n  tree 0a: file "a" blob 1b not found in index\n';
  const verdict = "Fatal: repository contains errors\n";
  assert.deepEqual(parseDamage(unindexed + verdict), { kind: "snapshots" });
  for (
    const reason of ["pack 2c: does not exist", "Pack ID does not match, want 2c, got 3d", "something new"]
  ) {
    assert.deepEqual(parseDamage(`${unindexed}${reason}\n${verdict}`), { kind: "files", reason });
  }
  assert.equal(parseDamage(verdict)?.kind, "files");
  assert.equal(parseDamage("Fatal: unable to open config file\n"), undefined);
});

Deno.test("the parts of a target are read in turn, and a damaged one until it passes", () => {
  let progress = create(OffsiteProgressSchema);
  for (let day = 0; day <= READ_PARTS; day++) {
    const nowMs = day * READ_EVERY_MS, part = duePart(progress, nowMs);
    assert.equal(part, day % READ_PARTS + 1);
    progress = withCheck(progress, { part, nowMs, damage: { kind: "files", reason: "" } });
    assert.equal(duePart(progress, nowMs), part);
    progress = withCheck(progress, { part, nowMs });
    assert.equal(duePart(progress, nowMs + READ_EVERY_MS - 1), undefined);
  }
});

Deno.test("a backup uses the snapshot of an image that was uploaded last", () => {
  const snapshots = ["1.9", "1.10", "1.8"].map((id) => ({ id, tags: ["image=a", `backup=${id}`] }));
  assert.equal(imageSnapshot(snapshots, "a")?.id, "1.10");
});
