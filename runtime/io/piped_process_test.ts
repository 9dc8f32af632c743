import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { sleep } from "../lib/async.ts";
import { silentLog } from "../lib/log.ts";
import { ExecSession } from "./exec.ts";
import type { FifoReader } from "./fifo.ts";
import { PipedProcess } from "./piped_process.ts";
import type { TaskProcess } from "./task_process.ts";

class TestProcess extends PipedProcess {
  override [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve();
  }
}

Deno.test("a pipe that breaks while its process runs fails the session, not the agent", async () => {
  const exited = Promise.withResolvers<number>();
  const stdout = fake<FifoReader>({
    async *chunks() {
      yield await Promise.reject(new Error("the pipe broke"));
    },
    [Symbol.dispose]() {},
  });
  const process = {} as TaskProcess;
  const session = new TestProcess({ process, pid: 1, tty: true, stdout, exited: exited.promise });
  await setImmediate();
  exited.resolve(0);
  await assert.rejects(session.exitCode, /the pipe broke/);
});

Deno.test("output is complete although the disk with the log stalls when the process ends", async () => {
  const disk = Promise.withResolvers<void>();
  class RecordedProcess extends TestProcess {
    protected override record(): Promise<void> {
      return disk.promise;
    }
  }
  let isOpen = true;
  const stdout = fake<FifoReader>({
    async *chunks() {
      for (let byte = 1; byte <= 3 && isOpen; byte++) yield await Promise.resolve(new Uint8Array([byte]));
    },
    [Symbol.dispose]: () => void (isOpen = false),
  });
  using time = new FakeTime();
  const process = {} as TaskProcess;
  const session = new RecordedProcess({ process, pid: 1, tty: true, stdout, exited: Promise.resolve(7) });
  await time.tick(10_000);
  disk.resolve();
  const chunks = await Array.fromAsync(session.output);
  assert.deepEqual(chunks.map(({ data }) => data[0]), [1, 2, 3]);
  assert.equal(await session.exitCode, 7);
});

Deno.test("an exec session ends although a child of its process keeps writing slowly", async () => {
  using time = new FakeTime();
  let isOpen = true, isReleased = false;
  const session = new ExecSession({
    process: fake<TaskProcess>({ delete: () => Promise.resolve() }),
    pid: 1,
    tty: true,
    stdout: fake<FifoReader>({
      async *chunks() {
        for (; isOpen; await sleep(300)) yield new Uint8Array(1);
      },
      [Symbol.dispose]: () => void (isOpen = false),
    }),
    exited: Promise.resolve(7),
    endsGroup: false,
    stopWaiting() {},
    cleanUp: () => Promise.resolve(void (isReleased = true)),
    log: silentLog,
  });
  await time.tick(10_000);
  assert.ok(isReleased);
  assert.equal(await session.exitCode, 7);
});
