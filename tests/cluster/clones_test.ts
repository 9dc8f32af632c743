import assert from "node:assert/strict";
import { cpSync, existsSync, rmSync } from "node:fs";
import { CLONE_FILE } from "../../agent/cluster/members/clone_mark.ts";
import { CopyService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { PeerService } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { RecordService } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { RegisterService } from "../../proto/gen/hypercore/v1/register_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const REFUSED = /Cannot start: another machine was running with this node's identity.* delete ".*\/cloned"/;

Deno.test("a clone of a node cannot act as that node", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-clones-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const warnings: string[] = [];
  const log = { ...silentLog, warn: (message: string) => void warnings.push(message) };
  // With the short timeouts of the profile "local", a busy machine would let n2 fail, and a clone take its place.
  const common = { isEnrolled: true, cluster: { profile: "wan" } } as const;
  const { nodes } = stack.use(await startNodes(["n1", "n2"], () => ({ ...common, parts: { log } })));
  const [n1, n2] = nodes, [id1, id2] = nodes.map(({ identity }) => identity.nodeId);
  await untilRecordsAgree(nodes);
  await until("n2 has stored the address of n1", () => existsSync(`${n2.dataDir}/cluster/addresses.json`));
  for (const name of ["early", "late"]) {
    cpSync(n2.dataDir, `${dir}/${name}`, {
      recursive: true,
      // Temporary files can vanish meanwhile.
      filter: (path) => !/\.[-0-9a-f]{36}$/.test(path),
    });
  }
  let hasCrashed = false;
  const start = async (name: string) => {
    const parts = { identity: n2.identity, crash: () => hasCrashed = true };
    const config = { dataDir: `${dir}/${name}` };
    return stack.use(await startNodes([name], () => ({ ...common, config, parts }))).nodes[0];
  };
  const call = ({ running }: TestNode) => running.network.client(RecordService, id1).listVersions({});

  await t.step("it does not start beside the node, and never takes part in gossip", async () => {
    await assert.rejects(start("early"), REFUSED);
    assert.equal(n1.running.cluster.membership.named("early"), undefined);
    assert(warnings.includes("rejected a machine that is a clone of a node"));
  });

  await t.step("one that reaches the members only after its start is refused, and ends", async () => {
    for (const file of ["addresses.json", "gossip.snapshot"]) {
      rmSync(`${dir}/late/cluster/${file}`, { force: true });
    }
    await using clone = await start("late");
    const { network, cluster: { membership } } = clone.running;
    const { host, port } = n1.running.cluster.membership.self.address;
    await membership.join([`${host}:${port}`]);
    await assert.rejects(network.client(RegisterService, id1).vote({}), /another machine runs/);
    await assert.rejects(network.client(CopyService, id1).open({}), /another machine runs/);
    await until("it ends", () => hasCrashed);
    assert.equal(n1.running.cluster.view.node(id2).header?.node?.name, "n2");
    assert(existsSync(`${dir}/late/${CLONE_FILE}`));
  });

  await t.step("the node itself is still served, and its state still counts", async () => {
    await call(n2);
    await n1.running.network.client(PeerService, id2).cordon({ cordoned: true });
    await until("n1 has the change", () => n1.running.cluster.view.node("n2").header?.cordoned);
  });

  await t.step("the node outbids the state of a clone that a member has taken", async () => {
    const fetchSince = async (incarnation: bigint) =>
      (await n1.running.network.peer(id2).fetchState({ incarnation, version: 1n })).state!.incarnation;
    const ofClone = BigInt(Date.now());
    assert.equal(await fetchSince(ofClone), ofClone + 1n);
    assert.equal(await fetchSince(2n ** 63n), ofClone + 1n);
  });

  await t.step("it replaces the node only when an operator says so", async () => {
    await n2[Symbol.asyncDispose]();
    await assert.rejects(start("early"), REFUSED);
    await Deno.remove(`${dir}/early/${CLONE_FILE}`);
    const successor = await start("early");
    await until("it knows n1", () => successor.running.cluster.membership.named("n1"));
    await call(successor);
  });
});
