import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { ReadingSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import type { RepositoryFiles } from "../repository.ts";
import { READ_EVERY_MS, READ_PARTS } from "./schedule.ts";
import { readBack } from "./stored_files.ts";

/** A disk with data files of two blocks. While `isFailing`, it refuses the second. */
function diskWith(count: number) {
  const contents = new Map<string, Uint8Array>(Array.from({ length: count }, () => {
    const content = randomBytes(8_192);
    return [createHash("sha256").update(content).digest("hex"), content];
  }));
  const files: Pick<RepositoryFiles, "list" | "read"> = {
    async *list(type) {
      if (type === "data") yield* contents.keys().map((name) => ({ type, name, size: 8_192 }));
    },
    async *read({ name }, { offset, length = Infinity }) {
      if (disk.isFailing && offset + length > 4_096) throw new Error("Input/output error (os error 5)");
      disk.reads.push(name);
      yield contents.get(name)!.subarray(offset, offset + length);
    },
  };
  let last = create(ReadingSchema);
  const readOn = async (day: number) =>
    last = await readBack(files, {
      last,
      isFull: false,
      nowMs: day * READ_EVERY_MS,
      signal: new AbortController().signal,
      async rewrite({ name }, content) {
        contents.set(name, await new Response(content).bytes());
        disk.isFailing = false;
      },
    });
  const disk = { contents, readOn, isFailing: false, reads: [] as string[] };
  return disk;
}

Deno.test("each data file is read once in a month, also if days are missed", async () => {
  const { contents, readOn, reads } = diskWith(100);
  for (const day of [0.5, 1, 1.5, 2, 20, READ_PARTS]) await readOn(day);
  assert.deepEqual(reads.sort(), [...contents.keys()].sort());
});

Deno.test("an I/O error is damage only if it lasts for a day, and then only to its block", async () => {
  const disk = diskWith(1);
  const [[name, content]] = disk.contents;
  const faultsOn = async (day: number) => {
    const { unreadable, damaged } = await disk.readOn(day);
    return [unreadable, damaged];
  };
  disk.isFailing = true;
  for (const day of [30, 30.5]) assert.deepEqual(await faultsOn(day), [[name], []]);
  disk.isFailing = false;
  assert.deepEqual(await faultsOn(31), [[], []]);
  disk.isFailing = true;
  await faultsOn(61);
  assert.deepEqual(await faultsOn(62), [[], [name]]);
  assert.deepEqual(disk.contents.get(name), Uint8Array.from(content).fill(0, 4_096));
});
