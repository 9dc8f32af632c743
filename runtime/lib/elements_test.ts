import assert from "node:assert/strict";
import { byteAt, elementAt, swap, uint16At, uint32At } from "./elements.ts";

Deno.test("numbers are read in network byte order and without a sign", () => {
  const bytes = Uint8Array.of(0, 0xff, 0xfe, 1, 2);
  assert.deepEqual([byteAt(bytes, 0), uint16At(bytes, 1), uint32At(bytes, 1)], [0, 0xfffe, 0xfffe0102]);
});

Deno.test("a read outside a list throws, and a swap then changes nothing", () => {
  const list = ["", "b"];
  for (
    const read of [() => elementAt(list, -1), () => uint32At(new Uint8Array(4), 1), () => swap(list, 0, 2)]
  ) {
    assert.throws(read, RangeError);
  }
  swap(list, 0, 1);
  assert.deepEqual(list, ["b", ""]);
});
