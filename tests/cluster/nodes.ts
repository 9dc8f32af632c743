import type { DescService } from "@bufbuild/protobuf";
import {
  type Client,
  createClient,
  createContextValues,
  type HandlerContext,
  type ServiceImpl,
} from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import type { Notifier } from "../../agent/operations/alerts/notifier.ts";
import type { ImageUpdates } from "../../agent/apps/versions/image_updates.ts";
import type { RotatableIdentity } from "../../agent/trust/beacon/identity_file.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { DOMAIN_NETWORK } from "../../agent/network/certificates/domain_check.ts";
import { USER_EVENT_LIMIT } from "../../agent/cluster/state/serf_member.ts";
import type { AgentConfig, ClusterConfig } from "../../agent/config.ts";
import type { ClusterCalls } from "../../agent/calls/cluster_calls.ts";
import type { Calls } from "../../agent/calls/mod.ts";
import type { Images } from "../../agent/storage/images/images.ts";
import { ClusterSecrets, newSecret } from "../../agent/cluster/members/cluster_secrets.ts";
import { openKeys } from "../../agent/node/keys.ts";
import { type RunningNode, startNode } from "../../agent/node/mod.ts";
import type { Offsite } from "../../agent/operations/offsite/offsite.ts";
import type { OffsiteRecords } from "../../agent/operations/offsite/offsite_records.ts";
import type { Placement } from "../../agent/scheduling/placement/mod.ts";
import type { Pools } from "../../agent/sandboxes/mod.ts";
import type { Scheduler } from "../../agent/scheduling/cron/scheduler.ts";
import { OwnSubnet } from "../../agent/cluster/subnets/own_subnet.ts";
import type { Registers } from "../../agent/storage/volumes/registers.ts";
import { MemoryFence } from "../../agent/storage/volumes/testing.ts";
import type { MirroredVolumes } from "../../agent/storage/volumes/mirrored_volumes.ts";
import type { VolumeRecords } from "../../agent/storage/volumes/volume_records.ts";
import { FakeProxy, FakeSleepGates } from "../../agent/workloads/testing.ts";
import { FakePortForwarding } from "../../agent/network/ports/testing.ts";
import { createSerf, type Serf } from "../../gossip/mod.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { MemoryBlockStore } from "../../runtime/mirror/testing/memory_store.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import type { NodeOptions } from "../../agent/node/mod.ts";
import { until } from "../support/until.ts";

const POLL_MS = 20;

export interface TestNodeOptions {
  config?: Partial<Omit<AgentConfig, "cluster">>;
  cluster?: Partial<ClusterConfig>;
  parts?: Partial<NodeOptions>;
  /** Whether the cluster uses enrolment: it has a gossip key and a secret, and nodes join with tokens. */
  isEnrolled?: boolean;
}

/** A node for tests. Its container engine and proxy are fakes; all other components are real. */
export interface TestNode extends AsyncDisposable {
  readonly name: string;
  readonly engine: MemoryEngine;
  readonly identity: RotatableIdentity;
  readonly running: RunningNode & Handles;
  readonly dataDir: string;
  /**
   * Calls the API method `Service/Method` of the node with a JSON body. Throws an Error with the code and message if the call
   * fails.
   */
  call(method: string, body: unknown): Promise<Record<string, unknown>>;
}

/** The components of a node's features that tests reach into. */
interface Handles {
  calls: ClusterCalls;
  placement: Placement;
  mirrored: MirroredVolumes;
  registers: Registers;
  volumeRecords: VolumeRecords;
  scheduler: Scheduler;
  pools: Pools;
  notifier: Notifier;
  imageUpdates: ImageUpdates;
  offsite: Offsite;
  offsiteRecords: OffsiteRecords;
  /** Returns the methods of an API service, to call them without a connection; see {@linkcode callContext}. */
  methods<S extends DescService>(service: S): ServiceImpl<S>;
}

/** Starts a cluster of test nodes on loopback. Resolves once each node has received the states of all others. */
export async function startNodes(
  names: readonly string[],
  optionsOf: (name: string) => TestNodeOptions = () => ({}),
): Promise<AsyncDisposable & { nodes: TestNode[] }> {
  await using stack = new AsyncDisposableStack();
  const nodes: TestNode[] = [];
  for (const name of names) {
    const joins = nodes.slice(0, 1).map(({ running }) => {
      const { host, port } = running.cluster.membership.self.address;
      return `${host}:${port}`;
    });
    const options = optionsOf(name);
    const joinToken = options.isEnrolled && nodes.length > 0 ? await newJoinToken(nodes[0]) : undefined;
    nodes.push(stack.use(
      await startTestNode(name, joins, { ...options, cluster: { joinToken, ...options.cluster } }),
    ));
  }
  await until("all nodes know all states", () =>
    nodes.every(({ running }) => {
      const known = running.cluster.core.nodes().filter(({ life, header }) => life === "live" && header);
      return known.length >= nodes.length;
    }));
  const owned = stack.move();
  return {
    nodes,
    async [Symbol.asyncDispose]() {
      // All at once, because each waits for the news of its departure to spread. The stack reports their errors.
      await Promise.allSettled(nodes.map((node) => node[Symbol.asyncDispose]()));
      await owned.disposeAsync();
    },
  };
}

/**
 * Cuts off `node` from `others`: gossip and calls between the two sides fail. The cluster must have a gossip key. Returns a function
 * that ends the partition.
 */
export function isolate(node: TestNode, others: readonly TestNode[]): () => void {
  const membershipOf = ({ running }: TestNode) => running.cluster.membership;
  const sides = [[node, others], ...others.map((other) => [other, [node]] as const)] as const;
  const restorers = sides.map(([near, far]) => {
    const membership = membershipOf(near), { locate } = membership;
    const unreachable = new Set(far.map((each) => membershipOf(each).self.id));
    membership.locate = (id) => unreachable.has(id) ? undefined : locate.call(membership, id);
    membership.membersChanged();
    return () => membership.locate = locate;
  });
  const { serf, keys } = membershipOf(node);
  serf.replaceKeys([crypto.getRandomValues(new Uint8Array(32))]);
  return () => {
    restorers.forEach((restore) => restore());
    serf.replaceKeys(keys);
  };
}

/** Keeps gossip from bringing records to a node until disposal, so that it has only those that it fetches for a call. */
export function withoutRecordGossip({ running }: TestNode): Disposable {
  const { recordSync } = running.cluster, { received, heard } = recordSync;
  Object.assign(recordSync, { received: () => Promise.resolve(), heard: () => {} });
  return { [Symbol.dispose]: () => void Object.assign(recordSync, { received, heard }) };
}

/** Waits until these nodes have the same records, which arrive in any order. */
export async function untilRecordsAgree(nodes: readonly TestNode[]): Promise<void> {
  const digests = () => new Set(nodes.map(({ running }) => running.records.table.digest));
  await until("the nodes have the same records", () => digests().size === 1);
}

/** Returns a client for a service of a node's API. */
export function clientOf<S extends DescService>({ running }: TestNode, service: S): Client<S> {
  const baseUrl = `http://127.0.0.1:${running.apiAddress.port}`;
  return createClient(service, createConnectTransport({ baseUrl, httpVersion: "2" }));
}

/** Returns a handler context with which a test can call a service's methods directly. */
export function callContext(signal: AbortSignal): HandlerContext {
  return { signal, values: createContextValues(), requestHeader: new Headers() } as HandlerContext;
}

/** Creates a join token on a node, as `hypercore node join-token create` does. */
export async function newJoinToken(node: TestNode, { uses = 1, ttlMs = 60_000 } = {}): Promise<string> {
  const request = { uses, ttlMs: String(ttlMs) };
  const { token } = await node.call("hypercore.v1.ClusterAdminService/CreateJoinToken", request);
  return String(token);
}

/** Joins the cluster as a plain gossip member, to send arbitrary messages without running an agent. */
export async function joinAs(node: TestNode, name: string, tags: Record<string, string>): Promise<Serf> {
  const serf = await createSerf({
    name,
    bind: { host: "127.0.0.1", port: 0 },
    profile: "local",
    tags,
    serf: { userEventSizeLimit: USER_EVENT_LIMIT },
  });
  const { host, port } = node.running.cluster.membership.self.address;
  // Retried, because a busy machine may exceed this profile's timeout of one second.
  await serf.retryJoin([`${host}:${port}`], { firstPauseMs: POLL_MS });
  await until(`${name} is a member`, () => {
    return node.running.cluster.core.nodes().some((each) => each.name === name && each.life === "live");
  });
  return serf;
}

async function startTestNode(
  name: string,
  joins: readonly string[],
  options: TestNodeOptions,
): Promise<TestNode> {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-node-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const stateDir = `${dataDir}/state`;
  await Deno.mkdir(stateDir);
  const engine = new MemoryEngine();
  const identity = options.parts?.identity ?? memoryIdentity();
  const config: AgentConfig = {
    ...TEST_CONFIG,
    nodeName: name,
    dataDir,
    stateDir,
    insecure: options.isEnrolled !== true,
    ...options.config,
    cluster: { ...TEST_CONFIG.cluster, joins: [...joins], ...options.cluster },
  };
  const signal = new AbortController().signal;
  if (options.isEnrolled && config.cluster.joinToken === undefined) {
    const secrets = await ClusterSecrets.open(config.dataDir);
    if (!secrets.exist) await secrets.replace({ version: 1n, secrets: [newSecret()] });
  }
  const keys = options.isEnrolled
    ? await openKeys(config, { identity, log: silentLog, signal })
    : { ring: { keys: [], isNew: false } };
  const running = stack.use(
    await startNode(config, {
      ...fakeMachine(),
      engine,
      images: {
        ...NO_IMAGES,
        ensure: (ref) =>
          engine.images?.has(ref) === false ? Promise.reject(notFound(ref)) : Promise.resolve(),
      },
      identity,
      keys,
      ownSubnet: await OwnSubnet.open(config, { routes: [], assigned: keys.enrolment?.subnet }),
      ...options.parts,
    }, signal),
  );
  const owned = stack.move();
  // A stack's second disposal returns at once. A test would then start the next agent while this one still acts on the same containers.
  let stopping: Promise<void> | undefined;
  return {
    name,
    engine,
    identity,
    running: { ...running, ...handlesOf(running) },
    dataDir: config.dataDir,
    async call(method, body) {
      const response = await fetch(`http://127.0.0.1:${running.apiAddress.port}/${method}`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body),
      });
      const answer = await response.json();
      if (!response.ok) throw new Error(`${answer.code}: ${answer.message}`);
      return answer;
    },
    [Symbol.asyncDispose]: () => stopping ??= owned.disposeAsync(),
  };
}

/** Finds the components of a node that tests reach into. */
export function handlesOf({ features }: RunningNode): Handles {
  const having = <T>(key: string) => features.find((feature) => key in feature) as T;
  const { offsite, offsiteRecords } = having<Handles>("offsiteRecords");
  const { registers } = having<Handles>("registers");
  return {
    calls: having<Calls>("answers").workloads,
    placement: having("placer"),
    mirrored: having<Handles>("mirrored").mirrored,
    registers,
    volumeRecords: registers.records,
    notifier: having<Handles>("notifier").notifier,
    imageUpdates: having<Handles>("imageUpdates").imageUpdates,
    scheduler: having<Handles>("scheduler").scheduler,
    pools: having("sandboxes"),
    offsite,
    offsiteRecords,
    methods: (service) =>
      features.flatMap(({ clientApis = [] }) => clientApis).find((api) => api.service === service)!
        .methods as never,
  };
}

/** Returns the options of a node that needs no token and no keys, on a machine of fakes whose disk is never full. */
export function fakeMachine(): Omit<NodeOptions, "ownSubnet"> {
  const done = () => Promise.resolve(), no = () => Promise.resolve(false);
  return {
    engine: new MemoryEngine(),
    runtimeCheck: { failure: undefined, hasResult: true },
    processes: { ping: done, isBusy: no, restart() {}, hasEnded: no, kill: done },
    images: NO_IMAGES,
    fence: new MemoryFence(),
    blocks: Object.assign(new MemoryBlockStore(), { lacking: "qemu-storage-daemon is missing" }),
    proxy: new FakeProxy(),
    networks: {
      gateway: "127.0.0.1",
      virtualNetwork: "10.127.0.0/16",
      ports: new FakePortForwarding(),
      hasIpv6: false,
      readFirewall: () => Promise.resolve({ chains: [], nftablesConf: "" }),
      resetClients: done,
      resetConnections: done,
      setClusterNetworks: done,
      setHostAccess: done,
      setPeerSubnets: done,
      setPrivateNetworks: done,
      guardConnections: () => new AsyncDisposableStack(),
    },
    attachments: {
      attachProbe: () => Promise.reject(new Error("its containers have no network")),
      openAddresses: done,
    },
    sleepGates: new FakeSleepGates(),
    ballast: {
      isFull: () => Promise.resolve(false),
      makeSpace: done,
      freeSpaceForWorkloads: done,
      requireSpace: done,
    },
    identity: memoryIdentity(),
    keys: { ring: { keys: [], isNew: false } },
    token: undefined,
    version: "test",
    scheduleClock: Date.now,
    domainNetwork: DOMAIN_NETWORK,
    onReload: () => () => {},
    stop() {},
    restart() {},
    crash() {},
    log: silentLog,
  };
}

/** Configuration of a test agent: loopback, free ports, no token. */
export const TEST_CONFIG: AgentConfig = {
  nodeName: "n1",
  cluster: {
    bind: { host: "127.0.0.1", port: 0 },
    joins: [],
    profile: "local",
    tags: {},
    respawn: false,
    quorum: "majority",
    allowsOriginals: false,
    requireSigned: false,
  },
  dataDir: "/nonexistent",
  stateDir: "/nonexistent",
  containerdSocket: "/nonexistent/c.sock",
  containerdNamespace: "test",
  grpcBindAddr: { host: "127.0.0.1", port: 0 },
  httpBindAddr: { host: "127.0.0.1", port: 0 },
  settings: {},
  proxyBindHosts: ["127.0.0.1"],
  proxyWorkers: 1,
  insecure: true,
  cniPath: [],
  subnet: "192.168.127.0/24",
  insecureRegistries: [],
  failbackMs: 300_000,
  proofIntervalMs: 60_000,
  logMaxBytes: 1,
  diskReserve: 0.05,
  connectionShare: 0.5,
  imageDiskLimit: 0.85,
  logMaxFiles: 1,
  logLevel: "info",
  logFormat: "text",
};

const notFound = (ref: string) => cannot(`pull image "${ref}"`, "not-found", "not found");

/** An image store that has nothing, and reaches no registry. */
export const NO_IMAGES: Images = {
  pull: (ref) => Promise.reject(notFound(ref)),
  resolve: (ref) => Promise.reject(notFound(ref)),
  load: () => Promise.resolve([]),
  ensure: () => Promise.resolve(),
  list: () => Promise.resolve([]),
  names: () => Promise.resolve([]),
  remove: (ref) => Promise.reject(cannot(`remove image "${ref}"`, "not-found", "not found")),
};
