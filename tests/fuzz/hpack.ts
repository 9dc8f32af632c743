import assert from "node:assert/strict";
import { latin1 } from "../../agent/proxy/http1/bytes.ts";
import { Http2Error } from "../../agent/proxy/http2/frames.ts";
import { encodeFields, type HeaderField, HpackDecoder } from "../../agent/proxy/http2/hpack.ts";
import { loggedFields, PassthroughRouter } from "../../agent/proxy/http2/passthrough_router.ts";
import { HttpError } from "../../agent/proxy/http_error.ts";
import { RouteTable } from "../../agent/proxy/routing/route_table.ts";
import { Clients } from "../../agent/proxy/rules/clients.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { damage, pick } from "./damage.ts";
import { Nghttp2Codec, openNghttp2 } from "./nghttp2.ts";

/** Numbers of header blocks: decoded, malformed, and relayed to a workload. */
export interface HpackFuzzReport {
  accepted: number;
  refused: number;
  relayed: number;
}

const UNLIMITED = { maxHeaders: Infinity, maxHeadBytes: Infinity };
const BLOCKS_PER_CONNECTION = 20;
const NAMES = [
  ":path",
  ":method",
  "host",
  "cookie",
  "te",
  "connection",
  "x-forwarded-for",
  "X-Forwarded-For",
  "forwarded",
  "a",
];
/** Beginnings of each kind of field, size updates, and integers at the ends of their prefixes. */
const PIECES = ["00", "10", "20", "3fe11f", "3fe21f", "40", "7f00", "80", "be", "ff00", "ffffffff7f", "81ff"]
  .map(Uint8Array.fromHex);

const route = {
  id: "app",
  aliases: [],
  hostPort: 80,
  ownsPort: true,
  upstream: { kind: "tcp", hostname: "", port: 1 },
} as const;
const context = { routes: new RouteTable([route]), clients: new Clients([]), isTrustedProxy: () => false };

/**
 * Passes header blocks that nghttp2 has encoded, some of them damaged, to the proxy's decoder. Throws an Error with the block unless
 * all of this holds:
 *
 * - The decoder returns the same fields as nghttp2's, and refuses the same blocks, with an `Http2Error`.
 * - nghttp2 decodes the fields that the proxy encodes.
 * - The relay refuses the fields with an `HttpError`, or passes on valid ones that name the real client.
 */
export function fuzzHpack(options: { seed: number; cases: number }): HpackFuzzReport {
  const random = seededRandom(options.seed);
  using opened = new DisposableStack();
  const { symbols } = opened.adopt(openNghttp2(), (library) => library.close());
  const report = { accepted: 0, refused: 0, relayed: 0 };
  for (let i = 0; i < options.cases;) {
    using theirs = new Nghttp2Codec(symbols), workload = new Nghttp2Codec(symbols);
    const ours = new HpackDecoder(UNLIMITED);
    for (let left = BLOCKS_PER_CONNECTION; left > 0; left--, i++) {
      if (random.int(10) === 0) theirs.resize(random.int(4_097));
      const intact = theirs.encode(generate(random));
      const block = random.int(3) === 0 ? damage(intact, { random, pieces: PIECES }) : intact;
      try {
        const fields = decode(ours, block);
        assert.deepEqual(fields, theirs.decode(block));
        report[fields ? "accepted" : "refused"]++;
        if (fields === undefined) left = 0;
        else {
          assert.deepEqual(workload.decode(encodeFields(fields)), fields);
          if (isRelayed(fields, { isTrusted: random.int(4) === 0 })) report.relayed++;
        }
      } catch (cause) {
        throw new Error(`Block ${block.toHex()} breaks (seed ${options.seed}, case ${i})`, { cause });
      }
    }
  }
  return report;
}

function generate(random: Random): HeaderField[] {
  const text = () => {
    const bytes = random.bytes(random.int(random.int(10) === 0 ? 300 : 12));
    // The encoder uses the Huffman code only where it is shorter.
    return latin1(bytes.map((byte) => random.int(20) === 0 ? byte : 97 + byte % 26), 0, bytes.length);
  };
  const more = Array.from({ length: random.int(5) }, (): HeaderField => [
    random.int(4) === 0 ? text() : pick(NAMES, random),
    random.int(2) === 0 ? text() : pick(["", "/", "GET", "192.0.2.9"], random),
  ]);
  return [[":authority", "app"], ...more];
}

function decode(decoder: HpackDecoder, block: Uint8Array): HeaderField[] | undefined {
  try {
    return decoder.decode(block);
  } catch (error) {
    if (!(error instanceof Http2Error)) throw error;
  }
}

/** Checks what the relay makes of a request's fields. Returns false if it refuses them. */
function isRelayed(fields: readonly HeaderField[], { isTrusted }: { isTrusted: boolean }): boolean {
  const client = { address: "192.0.2.1", hostPort: 80, secure: false, mayBeProxy: isTrusted };
  loggedFields(fields, { context, client }); // refused requests are logged too
  let relayed: HeaderField[];
  try {
    relayed = new PassthroughRouter({ context, client, route, upstream: route.upstream }).route(fields)!;
  } catch (error) {
    if (error instanceof HttpError) return false;
    throw error;
  }
  for (const [name, value] of relayed) {
    assert.match(name, /^:?[-a-z0-9!#$%&'*+.^_`|~]+$/);
    assert.doesNotMatch(value, /[\r\n\0]/);
  }
  const clients = relayed.filter(([name]) => name === "x-forwarded-for").map(([, value]) => value);
  if (!isTrusted) assert.deepEqual(clients, [client.address]);
  return true;
}
