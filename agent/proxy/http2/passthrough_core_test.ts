import assert from "node:assert/strict";
import { uint32At } from "../../../runtime/lib/elements.ts";
import { HttpError } from "../http_error.ts";
import {
  encodeFrame,
  encodeHeaders,
  encodeNumbers,
  encodeSettings,
  ErrorCode,
  Flag,
  type Frame,
  FrameType,
  Http2Error,
  readFrame,
  readSettings,
  Setting,
} from "./frames.ts";
import { encodeFields, type HeaderField, HpackDecoder } from "./hpack.ts";
import { PassthroughCore } from "./passthrough_core.ts";

const LIMITS = { maxHeaders: 9, maxHeadBytes: 20_000, maxStreams: 2 };
const REQUEST: HeaderField[] = [[":method", "POST"], [":authority", "app"]];

/** Runs a relay whose router refuses `other`, and sends clients of `moved` to a new connection. */
function relay() {
  const statuses: number[] = [];
  const core = new PassthroughCore({
    limits: LIMITS,
    now: () => 0,
    onResponse: ({ status }) => statuses.push(status),
    router: {
      route(fields) {
        const host = fields.find(([name]) => name === ":authority")?.[1];
        if (host === "other") throw new HttpError(421, "the connection belongs to another workload");
        return host === "moved" ? undefined : [...fields, ["x-forwarded-for", "::1"]];
      },
    },
  });
  return { core, statuses, replies: () => describe(core.takeReplies()) };
}

function frames(bytes: Uint8Array): Frame[] {
  const all: Frame[] = [];
  for (let at = 0; at < bytes.length; at += 9 + all.at(-1)!.payload.length) {
    all.push(readFrame(bytes, at, bytes.length)!);
  }
  return all;
}

/** Returns type, stream, and fields or numbers of each frame. */
function describe(bytes: Uint8Array): unknown[] {
  return frames(bytes).map(({ type, stream, payload }) => {
    if (type !== FrameType.Headers) {
      return [
        type,
        stream,
        ...Array.from({ length: payload.length / 4 }, (_, i) => uint32At(payload, 4 * i)),
      ];
    }
    return [type, stream, ...new HpackDecoder(LIMITS).decode(payload)!.map(([, value]) => value)];
  });
}

const head = (stream: number, fields = REQUEST, isEnd = false) =>
  frames(encodeHeaders(stream, encodeFields(fields), isEnd));
const data = (stream: number, flags = 0): Frame => ({
  type: FrameType.Data,
  flags,
  stream,
  payload: new Uint8Array(5),
});
const only = (bytes: Uint8Array) => frames(bytes)[0];

Deno.test("a relayed stream ends after request and response, and its data passes unchanged", () => {
  const { core, statuses } = relay();
  const sent = core.fromClient(head(1)[0])!;
  const requestId = describe(sent).flat().at(-1);
  assert.match(String(requestId), /^[0-9a-f-]{36}$/);
  assert.deepEqual(describe(sent), [[FrameType.Headers, 1, "POST", "app", "::1", requestId]]);
  assert.equal(core.fromClient(data(1, Flag.EndStream)), undefined);
  assert.deepEqual(describe(core.fromWorkload(head(1, [[":status", "200"]])[0])!), [[
    FrameType.Headers,
    1,
    "200",
  ]]);
  assert.equal(core.fromWorkload(data(1)), undefined);
  assert.equal(core.openStreams, 1);
  const trailers = core.fromWorkload(head(1, [["grpc-status", "0"]], true)[0])!;
  assert.equal(only(trailers).flags, Flag.EndStream | Flag.EndHeaders);
  assert.deepEqual([core.openStreams, statuses], [0, [200]]);
});

Deno.test("requests for another workload are refused, and their data frees the window", () => {
  const { core, statuses, replies } = relay();
  const of = (host: string): HeaderField[] => [[":authority", host]];
  assert.equal(core.fromClient(head(1, of("other"))[0])!.length, 0);
  assert.deepEqual(replies(), [[FrameType.Headers, 1, "421", "0", "no-store"], [FrameType.Reset, 1, 0]]);
  assert.equal(core.fromClient(data(1))!.length, 0);
  assert.deepEqual(replies(), [[FrameType.WindowUpdate, 0, 5]]);
  core.fromClient(head(3, [...of("other"), ["content-type", "application/grpc"]], true)[0]);
  assert.deepEqual(replies(), [
    [
      FrameType.Headers,
      3,
      "200",
      "application/grpc",
      "14",
      "the%20connection%20belongs%20to%20another%20workload",
    ],
  ]);
  assert.equal(core.fromClient(head(5, of("moved"))[0])!.length, 0);
  assert.deepEqual(replies(), [[FrameType.GoAway, 0, 3, ErrorCode.None]]);
  assert.deepEqual(statuses, [421, 421]);
});

Deno.test("streams of a relay are limited, also if the workload allows more", () => {
  const { core, replies } = relay();
  const settings = encodeSettings([
    [Setting.MaxConcurrentStreams, 99],
    [Setting.HeaderTableSize, 0],
    [4, 70_000],
  ]);
  assert.deepEqual(readSettings(only(core.fromWorkload(only(settings))!).payload), [
    [Setting.MaxConcurrentStreams, LIMITS.maxStreams],
    [4, 70_000],
  ]);
  for (const id of [1, 3, 5]) core.fromClient(head(id)[0]);
  assert.deepEqual(replies(), [[FrameType.Reset, 5, ErrorCode.RefusedStream]]);
  core.fromClient(only(encodeNumbers(FrameType.Reset, 1, 8)));
  assert.ok(core.fromClient(head(7)[0])!.length > 0);
});

Deno.test("a lost workload fails all requests in progress, and cuts no response silently", () => {
  const { core, replies } = relay();
  const grpc: HeaderField[] = [...REQUEST, ["content-type", "application/grpc"]];
  core.fromClient(head(1, REQUEST, true)[0]);
  core.fromWorkload(head(1, [[":status", "103"]])[0]);
  core.fromClient(head(3, REQUEST, true)[0]);
  core.fail(new HttpError(502, "gone"));
  const refused = ["502", "0", "no-store"];
  assert.deepEqual(replies(), [
    [FrameType.Headers, 1, ...refused],
    [FrameType.Headers, 3, ...refused],
    [FrameType.GoAway, 0, 3, 0],
  ]);
  const other = relay();
  other.core.fromClient(head(1, REQUEST)[0]);
  other.core.fromClient(head(3, grpc, true)[0]);
  for (const id of [1, 3]) other.core.fromWorkload(head(id, [[":status", "200"]])[0]);
  other.core.fail(new HttpError(502, "gone"));
  assert.deepEqual(other.replies(), [
    [FrameType.Reset, 1, ErrorCode.Internal],
    [FrameType.Headers, 3, "14", "the%20workload%20closed%20the%20connection%20during%20its%20response"],
    [FrameType.GoAway, 0, 3, 0],
  ]);
});

Deno.test("a lost workload does not fail a complete response to an open request", () => {
  const { core, replies } = relay();
  core.fromClient(head(1)[0]);
  core.fromWorkload(head(1, [[":status", "200"]], true)[0]);
  core.fail(new HttpError(502, "gone"));
  assert.deepEqual(replies(), [[FrameType.Reset, 1, ErrorCode.None], [FrameType.GoAway, 0, 1, 0]]);
});

Deno.test("long heads are relayed in several frames; endless and interrupted ones are refused", () => {
  const long = head(1, [...REQUEST, ["x", "y".repeat(17_000)]]);
  assert.equal(long.length, 2);
  const { core } = relay();
  assert.equal(core.fromClient(long[0])!.length, 0);
  assert.equal(frames(core.fromClient(long[1])!).length, 2);
  const refuses = (more: Frame, code: number) => {
    const { core } = relay();
    core.fromClient(long[0]);
    assert.throws(() => core.fromClient(more), (error) => error instanceof Http2Error && error.code === code);
  };
  refuses(data(1), ErrorCode.Protocol);
  refuses({ ...long[1], stream: 3 }, ErrorCode.Protocol);
  refuses(only(encodeFrame({ ...long[0], type: FrameType.Continuation })), ErrorCode.EnhanceYourCalm);
});

Deno.test("a workload's GOAWAY without a stream and an error code is refused", () => {
  const short = { type: FrameType.GoAway, flags: 0, stream: 0, payload: new Uint8Array(3) };
  assert.throws(
    () => relay().core.fromWorkload(short),
    (error) => error instanceof Http2Error && error.code === ErrorCode.FrameSize,
  );
});
