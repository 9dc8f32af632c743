import assert from "node:assert/strict";
import { once } from "node:events";
import { fake } from "../../tests/support/fake.ts";
import { AttachSession } from "./attach_session.ts";
import { LogFile } from "./log_file.ts";
import type { TaskProcess } from "./task_process.ts";

Deno.test("a session that missed the exit of its process ends with it at the restart", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const logFile = new LogFile(`${dir}/a.log`, { limits: { maxBytes: 64 << 10, maxFiles: 2 } });
  await logFile.open();
  let waiting!: AbortSignal;
  // After a restart of containerd, a repeated call of `Wait` can reach the container's next task.
  const wait = async (signal: AbortSignal) => {
    await once(waiting = signal, "abort");
    throw signal.reason;
  };
  const process = fake<TaskProcess>({ wait });
  await using session = new AttachSession({
    process,
    pid: 1,
    tty: false,
    logFile,
    logEnd: 0,
    tail: 0,
    onGap() {},
  });
  await Deno.writeTextFile(logFile.path, "first\n", { append: true });
  session.exited(4);
  session.limitOutput();
  await Deno.writeTextFile(logFile.path, "second\n", { append: true });
  assert.equal(await session.exitCode, 4);
  const chunks = await Array.fromAsync(session.output, ({ data }) => new TextDecoder().decode(data));
  assert.equal(chunks.join(""), "first\n");
  assert.ok(waiting.aborted, "the call is canceled");
});
