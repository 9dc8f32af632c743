import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { encodeAck } from "../codec/messages.ts";
import { StreamCodec } from "../codec/stream.ts";
import { seededRandom } from "../random.ts";
import { Bench } from "../testing.ts";
import { AwakeClock, ByteBudget, Driver, MAX_SERVED_STREAMS, readMessage, STALL_MS } from "./driver.ts";
import { type ByteStream, systemClock, type Transport, type TransportHandler } from "./transport.ts";

Deno.test("a clock stands still while the process is stalled", () => {
  let nowMs = 1_000;
  let timer = () => {};
  const clock = new AwakeClock({
    now: () => nowMs,
    after: (_delayMs, run) => {
      timer = run;
      return () => {};
    },
  });
  const seen: number[] = [];
  clock.after(200, () => seen.push(clock.now()));
  nowMs += 200 + STALL_MS;
  timer();
  assert.deepEqual(seen, [1_200 + STALL_MS], "a late timer is no stall");

  clock.after(200, () => seen.push(clock.now()));
  nowMs += 60_000;
  const resumedMs = 1_200 + STALL_MS + 200;
  // A packet can be handled before the timer.
  assert.equal(clock.now(), resumedMs);
  nowMs += 10;
  timer();
  assert.equal(seen[1], resumedMs + 10);

  const cancel = clock.after(200, () => {});
  cancel();
  nowMs += 60_000;
  assert.equal(clock.now(), resumedMs + 60_010, "without a timer, no stall can be noticed");
});

Deno.test("the clock of a process does not go back when a late timer turns out to be a stall", () => {
  let nowMs = 0;
  const clock = new AwakeClock({ now: () => nowMs, after: () => () => {} });
  clock.after(100, () => {});
  const seen = [500, 590, 700, 5_000, 5_010].map((atMs) => {
    nowMs = atMs;
    return clock.now();
  });
  assert.deepEqual(seen, [500, 590, 590, 590, 600]);
});

const codec = new StreamCodec({ random: seededRandom(1) });

/** Creates a stream that returns these pieces, one per read. */
function streamOf(pieces: readonly Uint8Array[]): ByteStream {
  const left = [...pieces];
  return {
    read(into) {
      const piece = left.shift();
      if (piece === undefined) return Promise.resolve(null);
      into.set(piece);
      return Promise.resolve(piece.length);
    },
    write: (bytes) => Promise.resolve(bytes.length),
    close() {},
  };
}

Deno.test("incomplete stream messages share a memory budget", async () => {
  const ack = encodeAck({ seqNo: 1, payload: new Uint8Array(100) });
  const budget = new ByteBudget(ack.length + 50);
  const read = (pieces: Uint8Array[]) =>
    readMessage(streamOf(pieces), codec.reader({ accepted: true }), budget);
  for (let i = 0; i < 3; i++) assert.equal((await read([ack.subarray(0, 60), ack.subarray(60)])).kind, "ack");
  const large = encodeAck({ seqNo: 1, payload: new Uint8Array(300) });
  await assert.rejects(
    () => read([large.subarray(0, 100), large.subarray(100)]),
    /Cannot receive stream: the limit of/,
  );
  await assert.rejects(() => read([ack.subarray(0, 60)]), /the connection was closed early/);
  assert.equal((await read([ack])).kind, "ack");
});

/** Creates a driver on a network without other nodes. */
function driverAlone(options: { receivingBytes?: number } = {}) {
  const core = new Bench().add("a", 1);
  let handler: TransportHandler | undefined;
  const transport: Transport = {
    local: { host: "127.0.0.1", port: 1 },
    dropped: 0,
    start: (given) => void (handler = given),
    send() {},
    dial: () => Promise.reject(new Error("nobody listens")),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  };
  const driver = new Driver({
    core,
    transport,
    clock: systemClock,
    log: silentLog,
    onEvent() {},
    ...options,
  });
  driver.start();
  return { driver, core, handler: handler! };
}

Deno.test("a stream that exceeds the shared memory budget is closed and counted", async () => {
  const { driver, core, handler } = driverAlone({ receivingBytes: 100 });
  await using _driver = driver;
  const closed = Promise.withResolvers<void>();
  const large = encodeAck({ seqNo: 1, payload: new Uint8Array(300) });
  handler.stream({ ...streamOf([large.subarray(0, 200)]), close: () => closed.resolve() }, "127.0.0.1");
  await closed.promise;
  assert.equal(core.memberlist.counters.streamsRefused, 1);
});

Deno.test("rule 8: at the limit the oldest idle stream of the busiest address is evicted", async () => {
  const { driver, core, handler } = driverAlone();
  await using _driver = driver;
  const closed: string[] = [];
  /** Creates a stream without data that stays open until it is closed. */
  const idle = (name: string): ByteStream => {
    const ended = Promise.withResolvers<null>();
    const close = () => {
      closed.push(name);
      ended.resolve(null);
    };
    return { ...streamOf([]), read: () => ended.promise, close };
  };
  handler.stream(idle("other"), "10.0.0.1");
  for (let n = 1; n <= MAX_SERVED_STREAMS + 2; n++) handler.stream(idle(`${n}`), "10.0.0.2");
  assert.deepEqual(closed, ["1", "2", "3"]);
  assert.equal(core.memberlist.counters.streamsRefused, 3);
});
