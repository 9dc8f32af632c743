/** The agent's side, against helpers that misbehave. */

import assert from "node:assert/strict";
import { seededRandom } from "../../gossip/mod.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { SEED } from "../../tests/support/seed.ts";
import { RELAY_KEY_LENGTH } from "../contract/relay.ts";
import { nextTurn } from "../lib/async.ts";
import { RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import { encodeJson, HELPER_VERSION, MAX_PROCESSES, WINDOW_BYTES } from "./calls.ts";
import { FRAMES_PER_SECOND, MAX_CALLS } from "./connection.ts";
import { encodeFrame, type Frame, MAX_DATA_BYTES, MAX_REQUEST_BYTES } from "./frames.ts";
import { Helper } from "./helper.ts";
import { Helpers } from "./helpers.ts";
import { deadline, type FakeSession, fakeSession, outcome, scriptedHelper } from "./testing.ts";

type Answer = [Frame["kind"], Uint8Array | object];
const COMMAND = { args: ["true"] };
const STARTED: Answer = ["message", { pid: 5 }];

function send(session: FakeSession, callId: number, [kind, content]: Answer): Promise<void> {
  const payload = content instanceof Uint8Array ? content : encodeJson(content);
  return session.output.push({ stream: "stdout", data: encodeFrame({ kind, callId, payload }) });
}

/** Returns a helper that answers each call with the same frames, whatever the window says. */
function answering(answers: Answer[]): { helper: Helper; session: FakeSession } {
  const session = scriptedHelper(async ({ kind, callId }) => {
    for (const answer of kind === "open" ? answers : []) await send(session, callId, answer);
  });
  return { helper: new Helper(() => Promise.resolve(session)), session };
}

Deno.test("a helper that ignores a window or sends an invalid answer is killed", async () => {
  const full: Answer = ["data", new Uint8Array(WINDOW_BYTES)];
  const cases: Answer[][] = [
    [STARTED, ...Array(4).fill(full)],
    [STARTED, ...Array(1_000).fill(["data", new Uint8Array()])],
    [STARTED, ["data", new Uint8Array(MAX_DATA_BYTES + 1)]],
    [STARTED, ["credit", new Uint8Array(1)]],
    [STARTED, ["end", { exitCode: "0" }]],
    [STARTED, STARTED],
    [["message", { pid: -1 }]],
    [["message", Uint8Array.of(123)]],
    [["end", {}]],
  ];
  for (const answers of cases) {
    const { helper, session } = answering(answers);
    await assert.rejects(async () => {
      using process = await helper.start(COMMAND, deadline());
      await nextTurn();
      await outcome(process);
    }, { code: "unavailable", message: /^Cannot run "true": the sandbox's helper has / });
    assert.equal(session.isKilled, true);
  }
});

Deno.test("random answers end in a result or in a RuntimeError", async () => {
  const random = seededRandom(SEED);
  const pick = <T>(items: readonly T[]): T => items[random.int(items.length)];
  const contents = [
    {},
    [],
    { pid: 1, args: ["a"] },
    { pid: 2, args: [3] },
    { exitCode: 0 },
    { items: [] },
    { items: [{ name: 1 }] },
    { error: {} },
    { error: 1 },
  ];
  const kinds = ["hello", "open", "message", "data", "stderr", "end", "credit", "close"] as const;
  for (let round = 0; round < 300; round++) {
    const answer = (): Answer => [
      pick(kinds),
      random.int(3) === 0 ? random.bytes(random.int(9)) : pick(contents),
    ];
    const { helper } = answering([...Array.from({ length: random.int(4) }, answer), ["end", {}]]);
    const signal = deadline();
    await pick<() => Promise<unknown>>([
      async () => outcome(await helper.start(COMMAND, signal)),
      async () => Array.fromAsync((await helper.readFile("/a", { signal })).chunks),
      () => helper.writeFile("/a", { data: [new Uint8Array(3)], signal }),
      () => helper.list(signal),
      () => helper.stat("/a", { signal }),
      () => Array.fromAsync(helper.watch("/a", { signal })),
    ])().catch((error) => assert.ok(error instanceof RuntimeError && error.code !== "canceled", error));
  }
});

Deno.test("a helper's error has a known code, and a short reason without control characters", async () => {
  const error = { code: "unauthenticated", reason: `\x1b[2J${"x".repeat(2_000)}` };
  const { helper } = answering([["end", { error }]]);
  await assert.rejects(helper.list(deadline()), {
    code: "failed",
    message: /^Cannot list processes: \?\[2Jx{296}$/,
  });
});

Deno.test("a list of processes has a limit", async () => {
  const session = scriptedHelper(({ kind, callId }) => {
    // Each batch fits into the window.
    for (let count = 0; kind !== "close" && count <= MAX_PROCESSES / 2; count++) {
      void send(session, callId, ["message", { pid: 1, args: [] }]);
    }
  });
  await assert.rejects(new Helper(() => Promise.resolve(session)).list(deadline()), /invalid answer/);
});

Deno.test("a sandbox has a limited number of calls, and a canceled call frees its place", async () => {
  const { helper } = answering([STARTED]);
  const first = new AbortController();
  const canceled = await helper.start(COMMAND, first.signal);
  for (let count = 1; count < MAX_CALLS; count++) await helper.start(COMMAND, deadline());
  await assert.rejects(helper.start(COMMAND, deadline()), { code: "exhausted" });
  first.abort();
  await assert.rejects(outcome(canceled), { code: "canceled" });
  await nextTurn();
  await helper.start(COMMAND, deadline());
});

Deno.test("canceled calls pile up no frames for a helper that does not read", async () => {
  const session = scriptedHelper(() => new Promise(() => {}));
  const helper = new Helper(() => Promise.resolve(session));
  await helper.ready(deadline());
  for (let count = 0; count <= MAX_CALLS; count++) {
    const caller = new AbortController();
    const code = count < MAX_CALLS ? "canceled" : "exhausted";
    const rejected = assert.rejects(helper.list(caller.signal), { code });
    await nextTurn();
    caller.abort();
    await rejected;
  }
});

Deno.test("a flood of frames that no call wants is read at a limited rate", async () => {
  using time = new FakeTime();
  const { helper, session } = answering([]);
  await helper.ready(deadline());
  const stray = encodeFrame({ kind: "data", callId: 9, payload: new Uint8Array() });
  const burst = Uint8Array.from(
    { length: 1.02 * FRAMES_PER_SECOND * stray.length },
    (_, at) => stray[at % stray.length],
  );
  await session.output.push({ stream: "stdout", data: burst });
  await session.output.push({ stream: "stdout", data: stray });
  await time.tick(10);
  assert.equal(session.output.size, stray.length);
  await time.tick(1_000);
  assert.equal(session.output.size, 0);
});

Deno.test("a helper of a later version is rejected", async () => {
  const session = fakeSession(async (hello) => {
    await session.output.push({ stream: "stdout", data: hello.subarray(9, -1) });
    await send(session, 0, ["hello", { version: HELPER_VERSION + 1 }]);
  });
  await assert.rejects(
    new Helper(() => Promise.resolve(session)).ready(deadline()),
    /its version is unknown/,
  );
});

Deno.test("calls use the helper's spare pipes, and a helper that closes them is killed", async () => {
  const direct = answering([STARTED]).session;
  const session = fakeSession(async (hello) => {
    await session.output.push({ stream: "stdout", data: hello.subarray(9, -1) });
    await send(session, 0, ["hello", { version: HELPER_VERSION, input: 5, output: 8 }]);
  });
  const openPipes = () => Promise.resolve({ ...direct, [Symbol.dispose]() {} });
  const helper = new Helper(() => Promise.resolve(Object.assign(session, { openPipes })));
  using process = await helper.start(COMMAND, deadline());
  direct.output.close();
  await assert.rejects(outcome(process), { code: "unavailable" });
  assert.equal(session.isKilled, true);
});

Deno.test("a helper that exits at its start is reported with its error output", async () => {
  const session = fakeSession(async () => {
    await session.output.push({ stream: "stderr", data: new TextEncoder().encode("out of memory\n") });
    session.output.close();
  });
  await assert.rejects(
    new Helper(() => Promise.resolve(session)).ready(deadline()),
    /has exited \(out of memory\)/,
  );
});

Deno.test("invalid requests are rejected without a helper", async () => {
  const helper = new Helper(() => assert.fail("it must not start"));
  const signal = deadline();
  for (
    const call of [
      helper.start({ args: [] }, signal),
      helper.start({ args: ["a\0b"] }, signal),
      helper.start({ args: ["a", "x".repeat(MAX_REQUEST_BYTES)] }, signal),
      helper.start({ ...COMMAND, env: ["NAME"] }, signal),
      helper.start({ ...COMMAND, workingDirectory: "tmp" }, signal),
      helper.start({ ...COMMAND, timeoutMs: 2 ** 31 }, signal),
      helper.start({ ...COMMAND, terminal: { columns: 0, rows: 1 } }, signal),
      helper.kill(-1, { signalNumber: 9, signal }),
      helper.kill(2, { signalNumber: 65, signal }),
      ...["", "/tmp/", "a\0b"].map((path) => helper.readFile(path, { signal })),
    ].map((each) => assert.rejects(each, { code: "invalid" }))
  ) await call;
});

Deno.test("forgetting a sandbox fails its calls, and disposal leaves its helper running", async () => {
  const sessions = { a: answering([STARTED]).session, b: answering([STARTED]).session };
  const helpers = new Helpers({ openHelper: (id) => Promise.resolve(sessions[id as "a" | "b"]) });
  const [a, b] = await Promise.all(["a", "b"].map((id) => helpers.of(id).start(COMMAND, deadline())));
  helpers.forget("a");
  await assert.rejects(outcome(a), { code: "not-found" });
  helpers[Symbol.dispose]();
  await assert.rejects(outcome(b), { code: "unavailable" });
  assert.equal(sessions.b.isKilled, false);
});

Deno.test("a relay that a new helper cannot open again is logged", async () => {
  using time = new FakeTime();
  const error = { code: "precondition", reason: "address in use" };
  const sessions = [answering([["end", {}]]).session, answering([["end", { error }]]).session];
  const [first] = sessions, warned = Promise.withResolvers<unknown>();
  using helpers = new Helpers(
    { openHelper: () => Promise.resolve(sessions.splice(0, 1)[0]) },
    { ...silentLog, warn: (...line) => warned.resolve(line) },
  );
  await helpers.of("a").openRelay({
    greeting: "0".repeat(RELAY_KEY_LENGTH),
    answer: "1".repeat(RELAY_KEY_LENGTH),
  }, deadline());
  await first[Symbol.asyncDispose]();
  await time.tick(1_000);
  await helpers.of("a").ready(deadline());
  assert.match(JSON.stringify(await warned.promise), /cannot reopen the previews.*"a".*address in use/);
});

Deno.test("an interruption fails the open calls and those that wait for the helper, but no later call", async () => {
  const { session } = answering([STARTED]);
  const opening = Promise.withResolvers<FakeSession>();
  const helper = new Helper(() => opening.promise);
  const paused = new RuntimeError("precondition", "paused");
  const waiting = helper.start(COMMAND, deadline());
  helper.interrupt(paused);
  await assert.rejects(waiting, { code: "precondition" });
  opening.resolve(session);
  for (let count = 0; count <= MAX_CALLS; count++) {
    using process = await helper.start(COMMAND, deadline());
    helper.interrupt(paused);
    await assert.rejects(outcome(process), { code: "precondition" });
  }
  assert.equal(session.isKilled, false);
});
