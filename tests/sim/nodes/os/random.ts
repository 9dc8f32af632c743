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

/** Returns a random number from `min` up to `max`. */
export function between(min: number, max: number): number {
  return min + Math.random() * (max - min);
}

/** Returns the items in a random order. */
export function shuffled<T>(items: readonly T[]): T[] {
  const left = [...items];
  return items.map(() => left.splice(Math.floor(between(0, left.length)), 1)[0]);
}
