/** Source of randomness; replaced in tests, so that runs are reproducible. */
export interface Random {
  /** Returns a number from 0 (inclusive) to 1 (exclusive). */
  float(): number;
  /** Returns an integer from 0 (inclusive) to `bound` (exclusive). */
  int(bound: number): number;
  /** Returns `length` random bytes for keys and nonces; cryptographically secure in production. */
  bytes(length: number): Uint8Array;
}

/** Creates a seeded pseudorandom number generator (xoshiro128**), for reproducible runs. Not for secrets. */
export function seededRandom(seed: number): Random {
  let mix = seed >>> 0;
  const next = () => {
    // splitmix32 spreads the seed over the state.
    mix = (mix + 0x9e3779b9) | 0;
    let z = mix;
    z = Math.imul(z ^ (z >>> 16), 0x85ebca6b);
    z = Math.imul(z ^ (z >>> 13), 0xc2b2ae35);
    return (z ^ (z >>> 16)) >>> 0;
  };
  return xoshiro([next(), next(), next(), next()]);
}

/**
 * Returns the random source for production. Numbers come from a fast pseudorandom generator with a random seed, and `bytes` from
 * the system's secure generator.
 */
export function systemRandom(): Random {
  const [a = 0, b = 0, c = 0, d = 0] = crypto.getRandomValues(new Uint32Array(4));
  return {
    ...xoshiro([a, b, c, d | 1]),
    bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
  };
}

function xoshiro(state: [number, number, number, number]): Random {
  let [a, b, c, d] = state;
  const uint32 = () => {
    const scaled = Math.imul(b, 5);
    const result = Math.imul((scaled << 7) | (scaled >>> 25), 9) >>> 0;
    const t = b << 9;
    c ^= a;
    d ^= b;
    b ^= c;
    a ^= d;
    c ^= t;
    d = (d << 11) | (d >>> 21);
    return result;
  };
  return {
    float: () => uint32() / 0x1_0000_0000,
    int: (bound) => Math.floor((uint32() / 0x1_0000_0000) * bound),
    bytes: (length) => {
      const out = new Uint8Array(length);
      for (let i = 0; i < length; i++) out[i] = uint32() >>> 24;
      return out;
    },
  };
}
