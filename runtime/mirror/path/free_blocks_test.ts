import assert from "node:assert/strict";
import { freeRanges } from "./free_blocks.ts";

const LISTING = `Filesystem features:      has_journal extent
Filesystem state:         clean
Free blocks:              32-63
Block size:               4096

Group 0: (Blocks 0-32767)
  Free blocks: 5, 17-46, 64-95, 97-143
  Free inodes: 160-8192
Group 1: (Blocks 32768-65535)
  Free blocks: 32768
`;

Deno.test("only blocks of an image without any used part count as free", () => {
  assert.deepEqual(freeRanges(LISTING), [{ first: 4, count: 2 }, { first: 7, count: 2 }]);
});

Deno.test("no block counts as free if the bitmaps may be outdated, or have another unit", () => {
  for (const [from, to] of [["extent", "needs_recovery"], ["clean", "clean with errors"], ["4096", "1024"]]) {
    assert.deepEqual(freeRanges(LISTING.replace(from, to)), []);
  }
});
