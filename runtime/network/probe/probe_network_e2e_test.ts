import assert from "node:assert/strict";
import { NOTHING, Site } from "../testing.ts";
import { PortProber } from "./port_prober.ts";
import { PROBE_PORT } from "./probe_network.ts";

Deno.test("a probe network reaches only itself, and is removed also after a crash", async () => {
  await using site = await Site.create();
  const prober = new PortProber();
  const networks = site.networks(), neighbor = site.id("neighbor");
  const traces = async () => [
    await site.traces(),
    /probe/.test((await site.host.run("nft", "list tables")).stdout),
  ];
  await networks.host.ensureHost();
  {
    const other = await networks.attachments.attach(neighbor);
    await using probe = await networks.attachments.attachProbe();
    await networks.attachments.collectGarbage(() => Promise.resolve(new Set([neighbor])));
    using listeners = new DisposableStack();
    for (const { netnsPath } of [probe, other]) {
      listeners.use(prober.within(netnsPath, () => Deno.listen({ port: PROBE_PORT })));
    }
    assert.equal(await prober.probe({ host: probe.virtualAddress, port: PROBE_PORT }, probe), "open");
    for (const [{ netnsPath }, { address: host }] of [[probe, other], [other, probe]]) {
      assert.equal(await prober.probe({ host, port: PROBE_PORT }, { netnsPath, timeoutMs: 100 }), "silent");
    }
    await networks.attachments.detach(neighbor);
  }
  assert.deepEqual(await traces(), [NOTHING, false]);
  await networks.attachments.attachProbe();
  await site.networks().attachments.collectGarbage(() => Promise.resolve(new Set()));
  assert.deepEqual(await traces(), [NOTHING, false]);
});
