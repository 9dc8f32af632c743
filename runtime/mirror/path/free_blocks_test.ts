import assert from "node:assert/strict";
import { freeRanges } from "./free_blocks.ts";

const LISTING = `Filesystem features:      has_journal extent
Filesystem state:         clean
Free blocks:              32-63
Block size:               4096
Journal start:            0

Group 0: (Blocks 0-32767) csum 0xa323
  110 free blocks, 8033 free inodes, 2 directories
  Free blocks: 5, 17-46, 64-95, 97-143
  Free inodes: 160-8192
Group 1: (Blocks 32768-65535) csum 0x2e98
  1 free blocks, 8192 free inodes, 0 directories
  Free blocks: 32768
Group 2: (Blocks 65536-98303) csum 0xf807
  0 free blocks, 8192 free inodes, 0 directories
  Free blocks:${" "}
`;

Deno.test("only blocks of an image without any used part count as free", () => {
  assert.deepEqual(freeRanges(LISTING), [{ first: 4, count: 2 }, { first: 7, count: 2 }]);
});

Deno.test("no block counts as free if the bitmaps may be outdated, or have another unit", () => {
  for (const [from, to] of [["extent", "needs_recovery"], ["clean", "clean with errors"], ["4096", "1024"]]) {
    assert.deepEqual(freeRanges(LISTING.replace(from, to)), []);
  }
});

Deno.test("no block counts as free if the file system shows damage that leaves its state clean", () => {
  const damages = [
    ["start:            0", "start:            1"],
    ["Journal", "FS Error count:           1\nJournal"],
    ["csum 0x2e98", "csum 0x2e98 (EXPECTED 0x91b6)"],
    ["97-143", "97-1430"],
    ["  Free blocks: 32768\n", ""],
  ];
  for (const [from, to] of damages) assert.deepEqual(freeRanges(LISTING.replace(from, to)), [], to);
});

Deno.test("text in the header of a listing frees no block", () => {
  const header = "Last mounted on:          /a\n  Free blocks: 0-32767\n";
  assert.deepEqual(freeRanges(header + LISTING), freeRanges(LISTING));
});
