import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Closure, PortAccessSchema } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { type PublishedMapping, tcpPort } from "../../../spec/ports.ts";
import { ClosureWatch } from "./watch.ts";

const PORT: PublishedMapping = { ...tcpPort(5432), containerPort: 5432 };

/** A node with one port. Each `look` is by a new agent process, and returns whether it has found a closure. */
function newNode() {
  const dataDir = Deno.makeTempDirSync();
  const node = {
    [Symbol.asyncDispose]: () => Deno.remove(dataDir, { recursive: true }),
    closure: Closure.NONE,
    hasWorkload: true,
    isPublic: false,
    async look(): Promise<boolean> {
      let isFound = false;
      const watch: ClosureWatch = new ClosureWatch({
        nodeId: "n1",
        dataDir,
        confirmMs: 0,
        records: { get: () => create(PortAccessSchema, { isPublic: node.isPublic }) },
        firewalls: { own: (ports) => (watch.note(ports, [node.closure]), Promise.resolve([node.closure])) },
        recorder: { closing: () => Promise.resolve(void (isFound = true)) },
        localPorts: () => node.hasWorkload ? [PORT] : [],
      });
      await watch.look(new AbortController().signal);
      return isFound;
    },
  };
  return node;
}

Deno.test("a port that was open here counts as closed, also after a restart, unless it is public", async () => {
  await using node = newNode();
  assert.equal(await node.look(), false);
  for (node.closure of [Closure.IPV6, Closure.ALL]) assert.equal(await node.look(), true);
  node.isPublic = true;
  assert.equal(await node.look(), false);
});

Deno.test("a failover to a node that has closed the port closes nothing", async () => {
  await using node = newNode();
  await node.look();
  node.hasWorkload = false;
  await node.look();
  Object.assign(node, { closure: Closure.ALL, hasWorkload: true });
  assert.deepEqual([await node.look(), await node.look()], [false, false]);
});
