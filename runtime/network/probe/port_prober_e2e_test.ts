import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { PortProber } from "./port_prober.ts";

Deno.test("a probe tells open, refused, unroutable and silent ports apart", async () => {
  await using host = await TestHost.create();
  const prober = new PortProber();
  const { netnsPath } = host, datagram = Uint8Array.of(1);
  using _tcp = prober.within(netnsPath, () => Deno.listen({ hostname: "::", port: 80 }));
  const udp = prober.within(
    netnsPath,
    () => Deno.listenDatagram({ transport: "udp", hostname: "::", port: 80 }),
  );
  const echoing = (async () => {
    for await (const [bytes, from] of udp) await udp.send(bytes, from);
  })();
  await host.run("nft", "table inet t { chain c { type filter hook input priority 0; th dport 82 drop; }; }");
  try {
    for (const target of ["127.0.0.1", "::1"].flatMap((host) => [{ host }, { host, datagram }])) {
      assert.equal(await prober.probe({ ...target, port: 80 }, { netnsPath }), "open");
      assert.equal(await prober.probe({ ...target, port: 81 }, { netnsPath }), "refused");
      assert.equal(await prober.probe({ ...target, port: 82 }, { netnsPath, timeoutMs: 60 }), "silent");
    }
    for (const host of ["192.0.2.1", "2001:db8::1", "fe80::1%lo"]) {
      assert.equal(await prober.probe({ host, port: 80 }, { netnsPath }), "unroutable");
    }
    const late = prober.probe({ host: "::1", port: 81 }, { netnsPath, insists: true });
    using _late = prober.within(netnsPath, () => Deno.listen({ hostname: "::", port: 81 }));
    assert.equal(await late, "open");
  } finally {
    udp.close();
    await echoing;
  }
});
