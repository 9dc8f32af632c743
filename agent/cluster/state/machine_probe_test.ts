import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { probePort } from "./machine_probe.ts";

const probe = { withinMs: 2_000, signal: new AbortController().signal };

Deno.test("a machine is silent only if its kernel neither accepts nor refuses connections", async () => {
  using time = new FakeTime();
  // Like a stalled agent, the listener accepts nothing.
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0, tcpBacklog: 1 });
  const address = { host: "127.0.0.1", port: listener.addr.port };
  try {
    assert.equal(await probePort(address, probe), "open");
    // Once its queue is full, the kernel drops further attempts.
    let probes = 0;
    while (await time.run(probePort(address, probe)) !== "silent") assert(++probes < 16);
    assert.equal(await probePort(address, { ...probe, signal: AbortSignal.abort() }), "other");
  } finally {
    listener.close();
  }
  assert.equal(await probePort(address, probe), "other");
});
