import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type Random, seededRandom } from "../../gossip/mod.ts";
import { SEED } from "../../tests/support/seed.ts";
import { encodeFrame, type Frame, FrameDecoder, MAX_REQUEST_BYTES, PADDING_BYTES } from "./frames.ts";

const MAX_BYTES = 300;

function randomFrames(random: Random): Frame[] {
  const kinds = ["hello", "open", "message", "data", "stderr", "end", "credit", "close"] as const;
  return Array.from({ length: 1 + random.int(8) }, () => ({
    kind: kinds[random.int(kinds.length)],
    callId: random.int(2) === 0 ? random.int(3) : random.int(2 ** 32),
    payload: random.bytes([0, 1, random.int(MAX_BYTES), MAX_BYTES][random.int(4)]),
  }));
}

/** Decodes a stream in random chunks, and overwrites each chunk afterwards, as the helper does. */
function decode(stream: Uint8Array, random: Random, frames: Frame[] = []): Frame[] {
  const decoder = new FrameDecoder(MAX_BYTES);
  for (let at = 0; at < stream.length;) {
    const chunk = new Uint8Array(stream.subarray(at, at += 1 + random.int([2, 20, 2_000][random.int(3)])));
    for (const frame of decoder.decode(chunk)) frames.push(frame);
    chunk.fill(7);
  }
  return frames;
}

Deno.test("frames arrive unchanged, however their stream is cut into chunks", () => {
  const random = seededRandom(SEED);
  for (let round = 0; round < 500; round++) {
    const frames = randomFrames(random);
    assert.deepEqual(decode(Buffer.concat(frames.map(encodeFrame)), random), frames);
  }
});

Deno.test("zeros drop a torn frame, and keep the frames before and after it", () => {
  const random = seededRandom(SEED);
  for (let round = 0; round < 500; round++) {
    const [[torn, ...before], after] = [randomFrames(random), randomFrames(random)];
    const bytes = encodeFrame(torn);
    const start = bytes.subarray(0, random.int(random.int(2) === 0 ? 10 : bytes.length));
    const zeros = new Uint8Array(PADDING_BYTES - MAX_REQUEST_BYTES + MAX_BYTES);
    const stream = Buffer.concat([...before.map(encodeFrame), start, zeros, ...after.map(encodeFrame)]);
    assert.deepEqual(decode(stream, random), [...before, ...after]);
  }
});

Deno.test("junk is rejected or yields only frames that the stream contains, within the limit", () => {
  const random = seededRandom(SEED);
  const reasons = new Set<string>();
  for (let round = 0; round < 1_000; round++) {
    const [intact, damaged] = [randomFrames(random), Buffer.concat(randomFrames(random).map(encodeFrame))];
    for (let count = random.int(3); count >= 0; count--) {
      damaged[random.int(damaged.length)] = random.int(256);
    }
    const at = random.int(damaged.length);
    const junk = random.bytes(random.int(2) * random.int(30));
    const stream = Buffer.concat([
      ...intact.map(encodeFrame),
      damaged.subarray(0, at),
      junk,
      damaged.subarray(at),
    ]);
    const frames: Frame[] = [];
    try {
      decode(stream, random, frames);
    } catch (error) {
      reasons.add(String(error));
    }
    assert.deepEqual(frames.slice(0, intact.length), intact);
    for (const frame of frames) {
      assert.ok(frame.payload.length <= MAX_BYTES && stream.includes(Buffer.from(encodeFrame(frame))));
    }
  }
  assert.deepEqual([...reasons].sort(), [
    "Error: a frame has an unknown kind",
    "Error: a frame has over 300 bytes",
    "Error: a frame is longer than its header says",
  ]);
});

Deno.test("a frame has the bytes that running helpers expect", () => {
  const bytes = encodeFrame({ kind: "data", callId: 258, payload: Uint8Array.of(9) });
  assert.deepEqual([...bytes], [4, 0, 0, 1, 2, 0, 0, 0, 1, 9, 255]);
});
