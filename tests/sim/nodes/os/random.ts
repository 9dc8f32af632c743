import { createHash } from "node:crypto";
import { seededRandom } from "../../../../gossip/random.ts";

/** Replaces the global sources of randomness by one with a seed. */
export function installRandom(seed: number): void {
  const random = seededRandom(seed);
  Math.random = random.float;
  Object.assign(crypto, {
    getRandomValues(view: ArrayBufferView) {
      new Uint8Array(view.buffer, view.byteOffset).set(random.bytes(view.byteLength));
      return view;
    },
    randomUUID: () => random.bytes(15).toHex().replace(/(.{8})(.{4})(.{3})(.{3})/, "$1-$2-4$3-8$4-"),
  });
}

/** Replaces Web Crypto's `digest`, whose real thread would take a different simulated time in each run. */
export function installDigest(): void {
  crypto.subtle.digest = (algorithm, data) => {
    const hash = createHash(String(algorithm).replace("-", "")).update(data as Uint8Array).digest();
    return Promise.resolve(new Uint8Array(hash).buffer);
  };
}

/** Returns a random number from `min` up to `max`. */
export function between(min: number, max: number): number {
  return min + Math.random() * (max - min);
}

/** Returns the items in a random order. */
export function shuffled<T>(items: readonly T[]): T[] {
  const left = [...items];
  return items.map(() => left.splice(Math.floor(between(0, left.length)), 1)[0]);
}
