import assert from "node:assert/strict";
import { Keyring } from "../codec/keyring.ts";
import { encodeKeyRequest } from "../codec/serf_internal.ts";
import { Bench } from "../testing.ts";
import type { KeyOperation } from "./key_queries.ts";

const OLD = key(1);
const NEW = key(2);

function key(fill: number): Uint8Array {
  return new Uint8Array(32).fill(fill);
}

/** Creates members with one key, joined to the first. */
function cluster(names: readonly string[]) {
  const bench = new Bench();
  const rings = new Map<string, Keyring>();
  for (const [i, name] of names.entries()) {
    const keyring = new Keyring([OLD]);
    rings.set(name, keyring);
    bench.add(name, 1000 + i, { keyring });
    if (i > 0) assert.equal(bench.join(name, names[0]), undefined);
  }
  bench.advance(1_000);
  return { bench, rings };
}

function operate(bench: Bench, node: string, operation: KeyOperation, of: Uint8Array): void {
  bench.cores.get(node)!.query(bench.nowMs, `_serf_${operation}`, encodeKeyRequest(of), {
    handler: { onDone() {} },
  });
  bench.advance(2_000);
}

/** Performs a complete rotation, which removes the old key. */
function rotate(bench: Bench, node: string, from: Uint8Array, to: Uint8Array): void {
  operate(bench, node, "install-key", to);
  operate(bench, node, "use-key", to);
  operate(bench, node, "remove-key", from);
}

function alive(bench: Bench, observer: string, name: string): boolean {
  return bench.cores.get(observer)!.members.get(name)?.snapshot().status === "alive";
}

Deno.test("a join with a key that is no longer the primary one reveals no other key", () => {
  const { bench } = cluster(["a", "b"]);
  operate(bench, "a", "install-key", NEW);
  operate(bench, "a", "use-key", NEW);
  const keyring = new Keyring([OLD]);
  bench.add("late", 2000, { keyring });
  assert.equal(bench.join("late", "a"), undefined);
  assert.equal(bench.join("b", "late"), undefined);
  assert.deepEqual(keyring.keys(), [OLD]);
});

Deno.test("a node that missed a key rotation rejoins only once it is given the new key", () => {
  const { bench, rings } = cluster(["a", "b", "c"]);
  bench.cut("c");
  bench.advance(60_000);
  rotate(bench, "a", OLD, NEW);
  bench.cut("c", false);
  assert.match(bench.join("c", "a")!, /no key in the keyring decrypts it/);
  bench.advance(180_000);
  assert.deepEqual([rings.get("c")!.keys(), alive(bench, "a", "c")], [[OLD], false]);
  bench.cores.get("c")!.keys.reset([NEW]);
  bench.advance(180_000);
  assert(alive(bench, "a", "c") && alive(bench, "c", "a"));
});
