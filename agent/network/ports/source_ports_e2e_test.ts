import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { until } from "../../../tests/support/until.ts";
import { openProxy } from "../../proxy/mod.ts";
import { PublishedPorts } from "./mod.ts";
import { FakePortForwarding } from "./testing.ts";

Deno.test("a port that an outgoing connection has as its source is published", async () => {
  await using proxy = await openProxy({ bindHosts: ["0.0.0.0"], workers: 1, log: silentLog });
  const kernel = new FakePortForwarding();
  const ports = new PublishedPorts({
    proxy,
    kernel,
    nodeSubnets: () => [],
    isAddressOf: () => true,
    bindHosts: ["0.0.0.0"],
    agentPorts: () => [],
    interfaces: () => ["127.0.0.1", "127.0.0.2"].map((address) => ({ name: "lo", address })),
  });
  using server = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const { port } = server.addr, outgoing = await Deno.connect({ hostname: "127.0.0.1", port });
  const accepted = await server.accept(), hostPort = outgoing.localAddr.port;
  const targets = [{ id: "web", nodeId: "n2", address: "127.0.0.1", isLocal: false }];
  const served = [{ protocol: "tcp", hostPort, containerPort: port, count: 1, targets }] as const;
  const apply = () => ports.apply({ served, publishers: [], httpPorts: new Set(), workloads: [] });
  const relays = async (hostname: string) => {
    using _client = await Deno.connect({ hostname, port: hostPort });
    (await server.accept()).close();
  };

  await assert.rejects(ports.check([{ ...served[0], hasProxyProtocol: true }]), /the port is taken/);
  await ports.check(served);
  await ports.apply({ served: [], publishers: [], httpPorts: new Set(), workloads: [] });
  const reason = "an outgoing connection is using it on 127.0.0.1";
  for (const _ of ["first", "again"]) {
    assert.deepEqual(await apply(), [{ hostPort, protocol: "tcp", reason, isPartial: true }]);
  }
  assert.deepEqual(kernel.history.at(-1)!.forwarded[0].except, []);
  await relays("127.0.0.2");

  // The end that closes first would keep its port for a minute.
  accepted.close();
  await outgoing.read(new Uint8Array(1));
  outgoing.close();
  await until("the port is whole", async () => (await apply()).length === 0);
  await relays("127.0.0.1");
});
