import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { connectTcp } from "./tcp.ts";

const hostname = "127.0.0.1";

Deno.test("an attempt that times out just as it succeeds leaves no socket open", async () => {
  using listener = Deno.listen({ hostname, port: 0 });
  const { port } = listener.addr;
  for (let attempt = 0; attempt < 20; attempt++) {
    await setTimeout(1); // only an attempt that a timer starts meets the race reliably
    const connecting = connectTcp({ hostname, port, signal: AbortSignal.timeout(1) });
    // The process is busy until the timeout has passed.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
    await connecting.then(
      (connection) => connection.close(),
      (error) => assert.equal(error.name, "TimeoutError"),
    );
  }
  const established = new RegExp(`:${port.toString(16).padStart(4, "0")} 01 `, "i");
  const sockets = (await Deno.readTextFile("/proc/net/tcp")).split("\n");
  assert.deepEqual(sockets.filter((line) => established.test(line)), []);
});

Deno.test("an attempt ends with the signal's reason, or with its own error", async () => {
  const reason = new Error("too late"), { signal } = new AbortController();
  await assert.rejects(connectTcp({ hostname, port: 1, signal }), Deno.errors.ConnectionRefused);
  await assert.rejects(connectTcp({ hostname, port: 1, signal: AbortSignal.abort(reason) }), reason);

  // Once the listener's queue is full, the kernel does not answer.
  using listener = Deno.listen({ hostname, port: 0, tcpBacklog: 1 });
  using queued = new DisposableStack();
  await assert.rejects(async () => {
    for (;;) {
      queued.use(await connectTcp({ hostname, port: listener.addr.port, signal: AbortSignal.timeout(100) }));
    }
  }, { name: "TimeoutError" });
});
