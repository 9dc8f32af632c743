import assert from "node:assert/strict";
import { BufferPool } from "../../agent/proxy/io/buffers.ts";
import { type Framing, framingOf, moveContent } from "../../agent/proxy/http1/content.ts";
import type { WorkerContext } from "../../agent/proxy/context.ts";
import { latin1, latin1Bytes } from "../../agent/proxy/http1/bytes.ts";
import { RequestHead, ResponseHead } from "../../agent/proxy/http1/head.ts";
import { REWRITE_SLACK_BYTES, rewriteRequest, rewriteResponse } from "../../agent/proxy/http1/rewrite.ts";
import { Http1Router } from "../../agent/proxy/http1/router.ts";
import { HttpError } from "../../agent/proxy/http_error.ts";
import { DEFAULT_LIMITS as limits } from "../../agent/proxy/limits.ts";
import { RouteTable } from "../../agent/proxy/routing/route_table.ts";
import { Sites } from "../../agent/proxy/tls/sites.ts";
import { Source } from "../../agent/proxy/io/source.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { damage, pick } from "./damage.ts";
import { parseByLlhttp } from "./llhttp.ts";

/** Numbers of inputs: with a relayed message, without one, and those whose result llhttp has confirmed. */
export interface Http1FuzzReport {
  accepted: number;
  refused: number;
  compared: number;
}

const CLIENT = { address: "192.0.2.1", hostPort: 80, host: "192.0.2.2:80", secure: false };
const upstream = { kind: "tcp", hostname: "", port: 1 } as const;
const CONTEXT = {
  routes: new RouteTable([{ id: "app", aliases: [], hostPort: 80, ownsPort: true, upstream }]),
  sites: new Sites({ domains: [] }, { plainPorts: [80], httpsPort: 443 }),
} as WorkerContext;

const TARGETS = [
  "/",
  "/",
  "/a?b=c",
  "*",
  "http://app/a",
  "http://app",
  "https://app?a",
  "http://app#a",
  "http:///",
];
const FIELDS = [
  ...[
    "Accept: */*",
    "A:",
    "B: \tb ",
    "Connection: close",
    "Connection: upgrade",
    "Connection: a, content-length",
  ],
  ...[
    "Upgrade: websocket",
    "Upgrade: h2c",
    "TE: trailers",
    "Expect: 100-continue",
    "Host:",
    "Content-Length: 2",
  ],
  ...["Transfer-Encoding: chunked", "X-Forwarded-For: forged", "Hypercore-Hop: forged", "C: c\r\n d"],
];
const BODIES = [
  "\r\n",
  "Content-Length: 0\r\n\r\n",
  "Content-Length: 5\r\n\r\nhe\r\n\n",
  "Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\nA;x=y\r\n0\r\n\r\n01234\r\n0\r\n\r\n",
  "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nSum: 1\r\nContent-Length: 1\r\n\r\n",
];
const PIECES = ["\r", "\n", "\r\n", "\r\n\r\n", "\n\n", " ", "\t", ":", ",", ";", "0", "-", "\0", "\xff"].map(
  latin1Bytes,
);
/** Errors of llhttp for what the proxy relays on purpose: any method and target, and any text beside a chunk's size. */
const STRICTER = /^HPE_(INVALID_(METHOD|URL|CONSTANT|CHUNK_SIZE)|STRICT)$/;

/** A message as the proxy relays it. `body` is without framing. */
interface Relayed {
  text: string;
  body: string;
}

/**
 * Relays damaged requests and responses with the proxy's parsers. Throws an Error with the input unless all of this holds:
 *
 * - Only an `HttpError` ends a connection, and the result does not depend on the pieces in which the input arrives.
 * - llhttp finds exactly the relayed message in the output, and the same body in the input if it accepts that.
 * - A relayed request has one Host field, names its real client, and is no upgrade to HTTP/2.
 */
export async function fuzzHttp1(options: { seed: number; cases: number }): Promise<Http1FuzzReport> {
  const random = seededRandom(options.seed), buffers = new BufferPool();
  const report = { accepted: 0, refused: 0, compared: 0 };
  for (let i = 0; i < options.cases; i++) {
    const type = i % 2 === 0 ? "REQUEST" : "RESPONSE";
    const text = generate(type, random) + (random.int(2) === 0 ? generate(type, random) : "");
    const input = damage(latin1Bytes(text), { random, pieces: PIECES });
    try {
      const relay = (raw: boolean, piece: () => number) =>
        relayAll(sourceOf(input, { type, piece, buffers }), { type, raw });
      const texts = await relay(true, () => input.length);
      assert.deepEqual(await relay(true, () => 1 + random.int(12)), texts, "pieces change the result");
      const bodies = await relay(false, () => input.length);
      const relayed = texts.map(({ head, body }, n) => ({ text: head + body, body: bodies[n].body }));
      report[relayed.length > 0 ? "accepted" : "refused"]++;
      if (relayed.length > 0 && compare(relayed, { input, type })) report.compared++;
    } catch (cause) {
      const shown = JSON.stringify(latin1(input, 0, input.length));
      throw new Error(`${shown} breaks (seed ${options.seed}, case ${i})`, { cause });
    }
  }
  return report;
}

type Type = "REQUEST" | "RESPONSE";

function generate(type: Type, random: Random): string {
  const version = random.int(4) === 0 ? "HTTP/1.0" : "HTTP/1.1";
  const lines = type === "RESPONSE"
    ? [`${version} ${pick(["200 OK", "200", "204 ", "304 x", "404 No"], random)}`]
    : [
      `${pick(["GET", "POST", "OPTIONS"], random)} ${pick(TARGETS, random)} ${version}`,
      ...random.int(8) > 0 ? ["Host: app"] : [],
    ];
  for (let count = random.int(5); count > 0; count--) lines.push(pick(FIELDS, random));
  const end = type === "RESPONSE" && random.int(4) === 0 ? "\n" : "\r\n";
  return lines.join(end) + end +
    pick(BODIES, random).replace(/^(.*\r\n)?\r\n/, (head) => head.replaceAll("\r\n", end));
}

/** Returns a source that delivers `input` in pieces. Its buffer still has the bytes of earlier inputs, as in the proxy. */
function sourceOf(
  input: Uint8Array,
  { type, piece, buffers }: { type: Type; piece: () => number; buffers: BufferPool },
): Source {
  let at = 0;
  const read = (into: Uint8Array) => {
    const part = input.subarray(at, at + piece());
    into.set(part);
    at += part.length;
    return Promise.resolve(part.length === 0 ? null : part.length);
  };
  return new Source({ read } as never, buffers, type === "REQUEST" ? "requests" : "responses");
}

/** Returns the complete messages that the proxy relays before the end or the first error. With `raw`, bodies keep their framing. */
async function relayAll(
  source: Source,
  { type, raw }: { type: Type; raw: boolean },
): Promise<{ head: string; body: string }[]> {
  const relayed = [];
  const takeHead = type === "REQUEST" ? requestHeads() : responseHeads();
  try {
    for (
      let end = await source.head(limits.maxHeadBytes);
      end >= 0;
      end = await source.head(limits.maxHeadBytes)
    ) {
      const { head, framing } = takeHead(source, end);
      let body = "";
      const sink = {
        write: (bytes: Uint8Array) => void (body += latin1(bytes, 0, bytes.length)),
        flush: () => undefined,
      };
      await moveContent(source, framing, sink, { limits, raw, maxBytes: Infinity, onProgress() {} });
      relayed.push({ head, body });
    }
  } catch (error) {
    if (!(error instanceof HttpError)) throw error;
  }
  source.release();
  return relayed;
}

/** Consumes the head that ends at `end` or earlier. Returns it as the proxy sends it on, and the framing of its body. */
type TakeHead = (source: Source, end: number) => { head: string; framing: Framing };

function requestHeads(): TakeHead {
  const request = new RequestHead(), router = new Http1Router(CONTEXT, CLIENT);
  return (source, end) => {
    request.parse(source.buffer, source.start, end, limits);
    const route = router.route(request, source.buffer)!;
    const out = new Uint8Array(end - source.start + router.mostForwarding + REWRITE_SLACK_BYTES);
    const upgrade = request.upgrade && !request.hasBody && request.minor === 1;
    const length = rewriteRequest(out, source.buffer, request, {
      forwarding: router.forwarding(upstream, route),
      upgrade,
    });
    source.start = end;
    const bytes = Math.max(0, request.contentLength);
    return {
      head: latin1(out, 0, length),
      framing: request.chunked ? { kind: "chunked" } : { kind: "length", bytes },
    };
  };
}

function responseHeads(): TakeHead {
  const response = new ResponseHead();
  return (source, end) => {
    const headEnd = response.parse(source.buffer, source.start, end, limits.maxHeaders);
    if (response.status < 200) throw new HttpError(502, "not a final response");
    const out = new Uint8Array(headEnd - source.start + REWRITE_SLACK_BYTES);
    const framing = response.status === 204 ? "none" : "keep";
    const length = rewriteResponse(out, source.buffer, response, { framing, connection: "" });
    source.start = headEnd;
    return { head: latin1(out, 0, length), framing: framingOf(response, false) };
  };
}

/** Checks relayed messages with llhttp. Returns false if that refuses one for a reason in {@linkcode STRICTER}. */
function compare(relayed: readonly Relayed[], { input, type }: { input: Uint8Array; type: Type }): boolean {
  const direct = parseByLlhttp(input, type).messages;
  return relayed.every(({ text, body }, n) => {
    if (n < direct.length) assert.equal(direct[n].body, body, "llhttp reads another body in the input");
    if (type === "REQUEST") assert.match(text, /^[^ ]+ [/*]/, "the target is not a path");
    const { messages, refusal } = parseByLlhttp(latin1Bytes(text), type);
    if (STRICTER.test(refusal ?? "") && messages.length === 0) return false;
    assert.deepEqual(
      [messages.map((message) => message.body), refusal],
      [[body], undefined],
      JSON.stringify(text),
    );
    const values = (wanted: string) =>
      messages[0].fields.filter(([name]) => name === wanted).map(([, value]) => value);
    assert.deepEqual(values("hypercore-hop"), []);
    if (type === "RESPONSE") return true;
    assert.deepEqual(
      [values("host").length, values("x-forwarded-for")],
      [1, [CLIENT.address]],
      JSON.stringify(text),
    );
    assert.ok(!values("upgrade").includes("h2c"), "an upgrade to HTTP/2 is relayed");
    return true;
  });
}
