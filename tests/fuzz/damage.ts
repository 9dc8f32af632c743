import { joinBytes } from "../../agent/proxy/http1/bytes.ts";
import type { Random } from "../../gossip/random.ts";

/** Returns a random element. */
export function pick<T>(items: readonly T[], random: Random): T {
  return items[random.int(items.length)];
}

/** Returns a copy of `bytes` with up to three random changes. Some insert one of `pieces`. */
export function damage(
  bytes: Uint8Array,
  { random, pieces }: { random: Random; pieces: readonly Uint8Array[] },
): Uint8Array {
  for (let rounds = random.int(4); rounds > 0; rounds--) {
    const at = random.int(bytes.length + 1), from = random.int(bytes.length + 1);
    const inserted = pick([
      () => pick(pieces, random),
      () => random.bytes(random.int(2)),
      () => Uint8Array.of(bytes[at] ^ 1 << random.int(8)),
      () => bytes.subarray(from, from + random.int(24)),
    ], random)();
    bytes = joinBytes([bytes.subarray(0, at), inserted, bytes.subarray(at + random.int(3))]);
  }
  return bytes;
}
