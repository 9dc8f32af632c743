import assert from "node:assert/strict";
import { openDirectPipes } from "./direct_pipes.ts";
import { makeFifo } from "./fifo.ts";

Deno.test("only unnamed pipes of the container's own process are opened", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  makeFifo(`${dir}/fifo`);
  const child = stack.use(
    new Deno.Command("sh", {
      args: ["-c", "exec 3>pipe:1 4<>fifo 5>&-; echo; exec cat"],
      cwd: dir,
      stdin: "piped",
      stdout: "piped",
    }).spawn(),
  );
  stack.defer(() => child.stdin.close());
  const output = child.stdout.getReader();
  stack.defer(() => output.cancel());
  await output.read();
  const process = { id: "no-such-container", pid: child.pid };
  for (const input of [3, 4]) {
    await assert.rejects(openDirectPipes(process, { input, output: 1 }), /not a pipe/);
  }
  await assert.rejects(openDirectPipes(process, { input: 5, output: 1 }), Deno.errors.NotFound);
  await assert.rejects(openDirectPipes(process, { input: 0, output: 1 }), /has exited/);
});
