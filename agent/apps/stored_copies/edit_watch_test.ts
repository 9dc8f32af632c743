import assert from "node:assert/strict";
import { EditWatch, MAX_READS, PATIENCE_TICKS, readSettled } from "./edit_watch.ts";

/** Returns the ticks at which the files are read, given the state at each tick. */
function reads(states: readonly string[], { entries = 1, fails = false } = {}): number[] {
  const watch = new EditWatch();
  return states.flatMap((state, tick) => {
    if (!watch.tick() || !watch.isDue(state, entries)) return [];
    if (!fails) watch.stored();
    return tick;
  });
}

Deno.test("files are read once after each edit, when they have stopped changing", () => {
  assert.deepEqual(reads([..."aaaabccccc"]), [1, 6]);
});

Deno.test("files that never stop changing are read regularly", () => {
  const states = Array.from({ length: 2 * PATIENCE_TICKS + 1 }, (_, tick) => String(tick));
  assert.deepEqual(reads(states), [PATIENCE_TICKS, 2 * PATIENCE_TICKS]);
});

Deno.test("a failed attempt to store an edit is repeated after a pause", () => {
  assert.deepEqual(reads([..."a".repeat(PATIENCE_TICKS + 3)], { fails: true }), [1, PATIENCE_TICKS + 2]);
});

Deno.test("a large tree is examined less often, until it has changed", () => {
  assert.deepEqual(reads([..."aabbbbbbbb"], { entries: 500 }), [1, 8]);
});

Deno.test("a file that is being written is read again, but not forever", async () => {
  await using stack = new AsyncDisposableStack();
  const path = stack.adopt(await Deno.makeTempFile(), (path) => Deno.remove(path));
  const readWhileWriting = (parts: string[]) =>
    readSettled(path, {
      read: (path) => Deno.readTextFile(path),
      async pause() {
        if (parts.length > 0) await Deno.writeTextFile(path, parts.shift()!, { append: true });
      },
    });
  assert.equal(await readWhileWriting(["ann", " bob"]), "ann bob");
  assert.equal(await readWhileWriting(Array(2 * MAX_READS).fill("!")), `ann bob${"!".repeat(MAX_READS - 1)}`);
});
