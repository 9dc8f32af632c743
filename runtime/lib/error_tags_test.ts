import assert from "node:assert/strict";
import { hasTag } from "./error_tags.ts";
import { RuntimeError } from "./errors.ts";

Deno.test("the untagged errors of 0.4.0 are recognized by their words", () => {
  const messages: [Parameters<typeof hasTag>[1], string][] = [
    ["other-platform", 'Cannot use image "web": it is for linux/arm64, this machine is linux/amd64'],
    ["backup-disk-full", 'Cannot store "data/1" in "pg": the disk of the node is nearly full'],
    ["volume-disk-full", "Cannot store the volumes: 9 MiB are needed, 1 MiB are free"],
    ["offer-outdated", "Cannot take the workload: another one has just started here"],
  ];
  for (const [tag, message] of messages) {
    const found = messages.map(([each]) => each).filter((each) => hasTag(new Error(message), each));
    assert.deepEqual(found, [tag]);
  }
});

Deno.test("a tag counts instead of the words, also in an error's cause", () => {
  const cause = new RuntimeError("conflict", "1 MiB is free", { tag: "offer-outdated" });
  const error = new Error(cause.message, { cause });
  assert.deepEqual([hasTag(error, "offer-outdated"), hasTag(error, "volume-disk-full")], [true, false]);
});
