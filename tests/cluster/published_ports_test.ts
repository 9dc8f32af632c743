import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { freePort } from "../support/free_port.ts";
import { until } from "../support/until.ts";
import { openProxy } from "../../agent/proxy/mod.ts";
import { RawConnection, recordingLog, TestUpstream } from "../../agent/proxy/testing/support.ts";
import { startNodes, type TestNode } from "./nodes.ts";

function spawn({ running }: TestNode, fields: MessageInitShape<typeof VmSpawnRequestSchema>) {
  const request = create(VmSpawnRequestSchema, { imageRef: "db:1", memory: 64, ...fields });
  return running.calls.spawn(request);
}

Deno.test("a published port leads to its workload on every node, and to no other one", async () => {
  await using stack = new AsyncDisposableStack();
  const hosts = new Map([["n1", "127.0.0.1"], ["n2", "127.0.0.2"]]);
  const proxies = new Map<string, Awaited<ReturnType<typeof openProxy>>>();
  for (const [name, host] of hosts) {
    proxies.set(name, stack.use(await openProxy({ bindHosts: [host], workers: 1, log: recordingLog() })));
  }
  const { nodes: [n1, n2] } = stack.use(
    await startNodes([...hosts.keys()], (name) => ({ parts: { proxy: proxies.get(name) } })),
  );
  // The containers of n2 are at 127.0.9.x, where the test answers for the first of them.
  n2.engine.network = "127.0.9";
  // No node can have a subnet on loopback.
  n1.running.subnets.isAddressOf = (nodeId) => nodeId === n2.identity.nodeId;
  const workload = stack.use(
    new TestUpstream(async (connection) => connection.send(await connection.until(/\n/)), {
      hostname: "127.0.9.2",
    }),
  );
  const hostPort = freePort();
  const publish = [{ hostPort, port: workload.port, protocol: "tcp" }];
  const { id } = await spawn(n1, { node: "n2", name: "db", publish });
  const ask = async (host: string) => {
    using client = await RawConnection.open(hostPort, host);
    await client.send("hello\n");
    return await client.rest();
  };
  assert.equal(await ask("127.0.0.2"), "hello\n");
  await until("the other node opens the port", async () => {
    return await ask("127.0.0.1").catch(() => "") === "hello\n";
  });

  const taken = new RegExp(`port "${hostPort}" belongs to ${id}; choose another port$`);
  await assert.rejects(spawn(n1, { node: "n1", publish }), taken);
  await assert.rejects(spawn(n1, { node: "n1", ports: { [hostPort]: 80 } }), taken);
  const httpPort = freePort();
  const web = await spawn(n1, { node: "n1", ports: { [httpPort]: 80 } });
  await until("n2 knows it", () => n2.running.cluster.core.list().length === 2);
  await assert.rejects(
    spawn(n2, { node: "n2", publish: [{ hostPort: httpPort, port: 1 }] }),
    new RegExp(`the host port "${httpPort}" belongs to ${web.id}; choose another port$`),
  );

  await n1.running.calls.stop(id);
  for (const host of hosts.values()) {
    await until(`the port on ${host} is closed`, () => ask(host).then(() => false, () => true));
  }
});
