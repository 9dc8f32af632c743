import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import type { ProcessSession } from "../../runtime/engine.ts";
import { OutputQueue } from "../../runtime/io/piped_process.ts";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import {
  collectOutput,
  commandTimeoutMs,
  DEFAULT_COMMAND_MS,
  MAX_COMMAND_MS,
  MAX_OUTPUT_BYTES,
} from "./exec_sync.ts";

/** Collects the output of a process that reads no input, and ends with the code 3 when its output does. */
function start({ signal = new AbortController().signal, hasEnded = false } = {}) {
  const output = new OutputQueue();
  output.lift();
  const session = fake<ProcessSession>({
    output,
    hasEnded,
    exitCode: Promise.resolve(3),
    write: () => new Promise(() => {}),
  });
  return {
    print: (stream: "stdout" | "stderr", data: Uint8Array) => output.push({ stream, data }),
    end: () => output.close(),
    result: collectOutput(session, { stdin: "unread", timeoutMs: 1_000, signal }),
  };
}

Deno.test("a command's output is text, even if a character comes in two chunks", async () => {
  using _time = new FakeTime();
  const { print, end, result } = start();
  await print("stdout", Uint8Array.of(0xc3));
  await print("stderr", Uint8Array.of(0xff));
  await print("stdout", Uint8Array.of(0xa4));
  end();
  assert.deepEqual(await result, { status: "exited", exitCode: 3, stdout: "ä", stderr: "\ufffd" });
});

Deno.test("a command's output is bounded, for both streams together", async () => {
  using _time = new FakeTime();
  for (const [text, expected] of [["e", "exited"], ["ee", "output-limit"]]) {
    const { print, end, result } = start();
    await print("stdout", Buffer.alloc(MAX_OUTPUT_BYTES - 1));
    await print("stderr", Buffer.from(text));
    end();
    const { status, stdout, stderr } = await result;
    assert.deepEqual([status, stdout.length, stderr], [expected, MAX_OUTPUT_BYTES - 1, "e"]);
  }
});

Deno.test("a command's time is bounded, and its output until then is returned", async () => {
  using time = new FakeTime();
  const { print, result } = start();
  await print("stdout", Buffer.from("so far"));
  await time.tick(1_000);
  assert.deepEqual(await result, { status: "timeout", exitCode: 137, stdout: "so far", stderr: "" });
  assert.deepEqual([0, MAX_COMMAND_MS].map(commandTimeoutMs), [DEFAULT_COMMAND_MS, MAX_COMMAND_MS]);
  assert.throws(() => commandTimeoutMs(MAX_COMMAND_MS + 1), { code: "invalid" });
});

Deno.test("a command that has ended in time has no timeout, although a child keeps its output open", async () => {
  using time = new FakeTime();
  const { end, result } = start({ hasEnded: true });
  await time.tick(2_000);
  end();
  assert.deepEqual(await result, { status: "exited", exitCode: 3, stdout: "", stderr: "" });
});

Deno.test("a command whose call is canceled has no result", async () => {
  using _time = new FakeTime();
  const leave = new AbortController();
  const { result } = start({ signal: leave.signal });
  leave.abort(new Error("gone"));
  await assert.rejects(result, /gone/);
});
