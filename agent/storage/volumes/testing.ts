import { create, type DescMessage, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { RegisterService } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import type { Deadlines, Fence } from "../../../runtime/container/fence.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { SourceDisks } from "../../../runtime/volumes/source_disks.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { MemoryRecordDisk, memoryStore } from "../../cluster/records/testing.ts";
import { NodeVolumes, type NodeVolumesOptions } from "./node_volumes.ts";
import { Registers } from "./registers.ts";
import type { VolumeCluster } from "./volume_copies.ts";
import { VolumeRecords } from "./volume_records.ts";
import { VoteStore } from "./vote_store.ts";
import { Allowlist } from "../../../runtime/access/allowlist.ts";

/**
 * A fake of the watchdog that enforces leases. It only stores its deadlines. Its clock is ahead by `skewMs`.
 */
export class MemoryFence implements Fence {
  deadlines: ReadonlyMap<string, number> = new Map();
  skewMs = 0;
  /** Returns whether the simulated heartbeats of a copy are acknowledged. */
  isAnswered = (_copyId: string) => false;

  nowMs(): number {
    return performance.now() + this.skewMs;
  }

  heartbeatSentMs(copyId: string): Promise<number | undefined> {
    return Promise.resolve(this.isAnswered(copyId) ? this.nowMs() : undefined);
  }

  read(): Promise<Map<string, number>> {
    return Promise.resolve(new Map(this.deadlines));
  }

  set(deadlines: Deadlines): Promise<void> {
    this.deadlines = new Map(
      deadlines.entries().map(([id, each]) => [id, Math.min(...each.map(({ atMs }) => atMs))]),
    );
    return Promise.resolve();
  }
}

/** A node of {@linkcode volumeScene}. */
export interface VolumeNode {
  volumes: NodeVolumes;
  store: VolumeStore;
  registers: Registers;
  cluster: VolumeCluster;
  /** Names of the volumes whose workloads this test node was asked to stop. */
  evicted: string[];
  /** The events that the node has emitted for the operator. */
  notes: string[];
}

/**
 * Returns a simulated cluster whose nodes each have a directory and a vote store, and call each other
 * directly. They share one copy of the records. The nodes in `away` can neither make nor receive calls.
 */
export async function volumeScene() {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-volumes-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const shared = stack.use(await memoryStore());
  const nodes = new Map<string, VolumeNode>();
  const disks = new Map<string, MemoryRecordDisk>();
  const away = new Set<string>();
  /**
   * Nodes whose status the simulated gossip reports wrongly: as alive while they are unreachable, and the
   * other way round.
   */
  const misjudged = new Set<string>();
  /** Nodes for which calls neither fail nor return, as for a machine that has just died. */
  const silent = new Set<string>();
  const calls: string[] = [];
  /** Method names of the calls that did not reach their node. */
  const lostCalls: string[] = [];
  /** Sizes of the requests and responses of all calls, in bytes. */
  const messageBytes: number[] = [];
  const reaches = (from: string, to: string) =>
    nodes.has(to) && (from === to || !(away.has(from) || away.has(to)));
  const network = (from: string) => ({
    client: (_service: unknown, to: string) =>
      new Proxy(
        {},
        {
          get: (_target, method: keyof ServiceImpl<typeof RegisterService>) => async (request: never) => {
            if (silent.has(to)) await new Promise(() => {});
            if (!reaches(from, to)) {
              lostCalls.push(method);
              throw cannot(`reach ${to}`, "unavailable", "connection refused");
            }
            calls.push(`${from} ${"isRecovery" in request ? "recover" : method} ${to}`);
            const context = { values: { get: () => ({ nodeId: from }) } };
            const { input, output } = RegisterService.method[method];
            const handle = nodes.get(to)!.registers.service()[method];
            const asked = transmit(input, request);
            const answer = transmit(output, await handle(asked as never, context as never));
            messageBytes.push(
              toBinary<DescMessage>(input, asked).length,
              toBinary<DescMessage>(output, answer).length,
            );
            return answer;
          },
        },
      ),
  } as Pick<PeerNetwork, "client">);
  const stop = async (nodeId: string) => {
    await nodes.get(nodeId)?.volumes[Symbol.asyncDispose]();
    nodes.delete(nodeId);
  };
  stack.defer(async () => void await Promise.all([...nodes.keys()].map(stop)));

  /** Creates a node that has not joined yet. `disk` is the id of the node whose files it uses. */
  const open = async (
    nodeId: string,
    { disk = nodeId, ...options }: Partial<NodeVolumesOptions> & { disk?: string } = {},
  ) => {
    await stop(nodeId);
    if (!disks.has(disk)) disks.set(disk, new MemoryRecordDisk());
    const common = { nodeId, nowMs: Date.now, log: silentLog };
    const votes = await VoteStore.open({ ...common, disk: disks.get(disk)! });
    const records = new VolumeRecords({ nodeId, records: shared, votes });
    const registers = new Registers({
      ...common,
      votes,
      records,
      network: network(nodeId),
      isAlive: (voter) => reaches(nodeId, voter.nodeId) !== misjudged.has(voter.nodeId),
      hasBackups: () => true,
    });
    const store = new VolumeStore(`${dir}/${disk}`);
    const evicted: string[] = [];
    const notes: string[] = [];
    const cluster: VolumeCluster = {
      registers,
      isBehind: false,
      hasMajority: true,
      catchUp: () => Promise.resolve(),
      uncertainty: () => undefined,
      objection: () => Promise.resolve(undefined),
      isLive: (id) => reaches(nodeId, id),
      isRevoked: () => false,
      leaving: () => [],
      nodeName: (id) => id,
      voters: () =>
        [...nodes].filter(([id]) => id !== nodeId && reaches(nodeId, id)).map(([, node]) =>
          node.registers.voter
        ),
      note: (text) => void notes.push(text),
    };
    const volumes = new NodeVolumes({
      ...common,
      nodeName: nodeId,
      store,
      sourceDisks: new SourceDisks(dir),
      allowlist: new Allowlist({ dataDir: dir, allowedMounts: [`${dir}/open`] }),
      diskReserve: 0,
      fence: new MemoryFence(),
      leaseMs: 1_000,
      users: () => [],
      interrupt: () => Promise.resolve(),
      evict: (name) => Promise.resolve(void evicted.push(name)),
      ...options,
    });
    const node = { volumes, store, registers, cluster, evicted, notes };
    nodes.set(nodeId, node);
    return node;
  };
  const start = async (...args: Parameters<typeof open>): Promise<VolumeNode> => {
    const node = await open(...args);
    await node.volumes.join(node.cluster);
    return node;
  };
  const owned = stack.move();
  return {
    dir,
    disks,
    away,
    misjudged,
    silent,
    calls,
    lostCalls,
    messageBytes,
    open,
    start,
    stop,
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/** Returns a message as its receiver decodes it. */
function transmit(schema: DescMessage, init: Record<string, unknown>) {
  return fromBinary(schema, toBinary(schema, create(schema, init)));
}
