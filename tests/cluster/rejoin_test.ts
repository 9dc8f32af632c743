import assert from "node:assert/strict";
import type { RotatableIdentity } from "../../agent/trust/beacon/identity_file.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { SECRETS_FILE } from "../../agent/cluster/members/cluster_secrets.ts";
import { KEYRING_FILE } from "../../agent/cluster/members/gossip_keys.ts";
import { openKeys } from "../../agent/node/keys.ts";
import { NodeService } from "../../proto/gen/hypercore/v1/node_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { until } from "../support/until.ts";
import {
  clientOf,
  newJoinToken,
  startNodes,
  TEST_CONFIG,
  type TestNode,
  type TestNodeOptions,
} from "./nodes.ts";

const KEY = new Uint8Array(32).fill(1);

function alive({ running }: TestNode): string {
  const nodes = running.cluster.core.nodes().filter(({ life }) => life === "live");
  return nodes.map(({ name }) => name).sort().join();
}

/** Returns options with which a node can be started again with its files. */
async function keptNode(undo: AsyncDisposableStack): Promise<TestNodeOptions> {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-kept-" });
  undo.defer(() => Deno.remove(dataDir, { recursive: true }));
  return {
    isEnrolled: true,
    cluster: { key: KEY },
    config: { dataDir },
    parts: { identity: memoryIdentity() },
  };
}

/** Starts the nodes n1 and n2. The node `keptName` keeps its data and identity when it starts again with the options `kept`. */
async function startPair(undo: AsyncDisposableStack, keptName: string) {
  const kept = await keptNode(undo);
  const optionsOf = (name: string) => name === keptName ? kept : { ...kept, config: {}, parts: {} };
  return { kept, cluster: undo.use(await startNodes(["n1", "n2"], optionsOf)) };
}

Deno.test("a node that restarts while all others are out of reach finds them again", async () => {
  await using undo = new AsyncDisposableStack();
  const { kept, cluster } = await startPair(undo, "n2");
  const [n1, n2] = cluster.nodes;
  await n2.running[Symbol.asyncDispose]();
  // After a partition, gossip's snapshot has no members.
  await Deno.writeTextFile(`${kept.config!.dataDir}/cluster/gossip.snapshot`, "not-alive: n1\n", {
    append: true,
  });
  const [again] = undo.use(await startNodes(["n2"], () => kept)).nodes;
  await until("they see each other", () => [n1, again].every((node) => alive(node) === "n1,n2"));
  assert.equal(again.identity.nodeId, n2.identity.nodeId);
});

Deno.test("the last member has a majority after a restart once the others are revoked", async () => {
  await using undo = new AsyncDisposableStack();
  const { kept, cluster } = await startPair(undo, "n1");
  const [n1] = cluster.nodes;
  const restart = async () => undo.use(await startNodes(["n1"], () => kept)).nodes[0];
  await n1.running[Symbol.asyncDispose]();
  await cluster.nodes[1].running[Symbol.asyncDispose]();
  const alone = await restart();
  assert.equal(alone.running.cluster.core.hasMajority, false, "n2 could be running elsewhere");
  await alone.call("hypercore.v1.ClusterAdminService/Revoke", { node: "n2" });
  await alone.running[Symbol.asyncDispose]();
  assert.equal((await restart()).running.cluster.core.hasMajority, true);
});

Deno.test("a node that could not store a new gossip key rejoins after a restart", async () => {
  await using undo = new AsyncDisposableStack();
  const { kept, cluster } = await startPair(undo, "n2");
  const [n1, n2] = cluster.nodes;
  const file = `${kept.config!.dataDir}/${KEYRING_FILE}`;
  const before = await Deno.readFile(file);
  // No file can replace a directory.
  await Deno.remove(file);
  await Deno.mkdir(file);
  await n1.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
  await n2.running[Symbol.asyncDispose]();
  await Deno.remove(file);
  await Deno.writeFile(file, before, { mode: 0o600 });
  const [again] = undo.use(await startNodes(["n2"], () => kept)).nodes;
  await until("they see each other", () => [n1, again].every((node) => alive(node) === "n1,n2"));
});

Deno.test("a node whose first start fails after it was enrolled joins at the next one", async () => {
  await using undo = new AsyncDisposableStack();
  const kept = await keptNode(undo);
  const [n1] = undo.use(await startNodes(["n1"], () => ({ isEnrolled: true, cluster: { key: KEY } }))).nodes;
  const { host, port } = n1.running.cluster.membership.self.address;
  const cluster = { joins: [`${host}:${port}`], joinToken: await newJoinToken(n1) };
  const config = { ...TEST_CONFIG, ...kept.config, cluster: { ...TEST_CONFIG.cluster, ...cluster } };
  const signal = new AbortController().signal;
  const { identity } = kept.parts as { identity: RotatableIdentity };
  await openKeys({ ...config, nodeName: "n2", insecure: false }, { identity, log: silentLog, signal });
  const [n2] = undo.use(await startNodes(["n2"], () => ({ ...kept, cluster }))).nodes;
  await until("they see each other", () => [n1, n2].every((node) => alive(node) === "n1,n2"));
});

Deno.test("a node that lost its records fetches them from the members that it knew", async () => {
  await using undo = new AsyncDisposableStack();
  const { kept, cluster } = await startPair(undo, "n2");
  const [n1, n2] = cluster.nodes;
  await n2.running[Symbol.asyncDispose]();
  await Deno.remove(`${kept.config!.dataDir}/cluster/records`);
  const [again] = undo.use(await startNodes(["n2"], () => kept)).nodes;
  await until("they see each other", () => [n1, again].every((node) => alive(node) === "n1,n2"));
});

Deno.test("with --insecure, a node keeps its keys until they are removed", async ({ step }) => {
  await using undo = new AsyncDisposableStack();
  const insecure = (kept: TestNodeOptions) => ({
    ...kept,
    cluster: {},
    config: { ...kept.config, insecure: true },
  });
  /** Version 0.4.0 ignored the stored keys with that flag. */
  const asBefore = (kept: TestNodeOptions) => ({ ...insecure(kept), isEnrolled: false });
  const kept = { n1: await keptNode(undo), n2: await keptNode(undo) };
  const both = (change: (kept: TestNodeOptions) => TestNodeOptions) =>
    startNodes(["n1", "n2"], (name) => change(kept[name as "n1" | "n2"]));
  await (await both((each) => each))[Symbol.asyncDispose]();

  {
    await using cluster = await both(asBefore);
    await cluster.nodes[0].running.records.put("secret/marker", new Uint8Array([7]), { isSecret: true });
  }

  await step("the founder and the joiner use their keys, and read what they stored without", async () => {
    await using cluster = await both(insecure);
    for (const node of cluster.nodes) {
      const { insecure, allowsOriginals, gossipEncrypted } = await clientOf(node, NodeService).info({});
      assert.deepEqual([insecure, allowsOriginals, gossipEncrypted], [true, false, true]);
    }
    const { records } = cluster.nodes[0].running;
    assert.deepEqual([...records.open(records.get("secret/marker")!)], [7]);
  });

  await step("a node whose keys were removed runs without keys", async () => {
    await Deno.remove(`${kept.n1.config!.dataDir}/${SECRETS_FILE}`);
    const config = { ...TEST_CONFIG, ...insecure(kept.n1).config };
    const options = { identity: memoryIdentity(), log: silentLog, signal: new AbortController().signal };
    assert.deepEqual(await openKeys(config, options), { ring: { keys: [], isNew: false } });
  });
});
