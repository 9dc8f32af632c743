/**
 * Usage: hourly sums of the proofs, which each node signs for each application and single workload. meter.ts
 * counts them, store.ts keeps them, and copies.ts sends them to another node. cluster_usage.ts reads the sums
 * of all nodes. record.ts defines the signed record, and totals.ts adds records up.
 */

import { createClient, createRouterTransport } from "@connectrpc/connect";
import {
  GetUsageRequestSchema,
  UsageCopyService,
  UsageService,
} from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { Cached } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { DENIED_PREFIX } from "../../cluster/records/core/record.ts";
import { type ClientApi, clientApi, type PeerApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { scopeOf, slotHolder } from "../../rpc/principal.ts";
import { all, rules } from "../../rpc/scope.ts";
import { poolOfMember } from "../../spec/pool_members.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { ProofLogs, PROOFS_DIR } from "../proof/log.ts";
import type { ProofRecorder } from "../proof/recorder.ts";
import { ClusterUsage } from "./cluster_usage.ts";
import { copyService, sendCopies } from "./copies.ts";
import { exportUsage } from "./export.ts";
import { Meter } from "./meter.ts";
import { namesOn, NodeNames } from "./node_names.ts";
import type { NameOwners } from "./owners.ts";
import {
  measureVolumes,
  measureWorkloads,
  nameOfWorkload,
  presentNames,
  type UsageSources,
} from "./sources.ts";
import { UsageStore } from "./store.ts";

/** Name of the directory with the signed sums, in the data directory. */
const USAGE_DIR = "usage";
/**
 * Interval at which network counters are read, and volumes that are due are measured, in milliseconds. A
 * shorter `--proof-interval` replaces it.
 */
const MEASURE_INTERVAL_MS = 60_000;
/** Number of those intervals after which a node writes its sums and sends them to another node. */
const MEASURES_PER_SEND = 5;
/** Maximum number of concurrent calls that read usage. Further calls get `resource_exhausted`. */
const MAX_USAGE_CALLS = 8;
/** Maximum number of concurrent exports, each of which holds its file in memory. */
const MAX_USAGE_EXPORTS = 4;

export interface UsageOptions extends Omit<UsageSources, "log"> {
  identity: NodeIdentity;
  cluster: Pick<ClusterSubsystem, "core" | "network" | "records" | "members">;
  recorder: Pick<ProofRecorder, "settled">;
  owners: NameOwners;
}

type Local = { store: UsageStore; meter: Meter; names: NodeNames };

/** Counts this node's usage, and serves the usage of the cluster. */
export class NodeUsage implements Feature {
  readonly clientApis: readonly ClientApi[];
  readonly peerApis: readonly PeerApi[];
  readonly #node: NodeContext;
  readonly #options: UsageOptions & UsageSources;
  readonly #local: Cached<Local>;
  readonly #closing = new AbortController();
  #loops: Loop[] = [];

  constructor(node: NodeContext, options: UsageOptions) {
    const { nodeId, log } = node;
    const { core, network, records, members: { enrolled } } = options.cluster;
    this.#node = node;
    this.#options = { ...options, log };
    const { owners } = options;
    this.#local = new Cached(() => this.#open());
    const copies = copyService(nodeId, () => this.#local.get());
    const own = createClient(
      UsageCopyService,
      createRouterTransport((router) => router.service(UsageCopyService, copies)),
    );
    const usage = new ClusterUsage({
      core,
      members: () =>
        enrolled.everyone.map((each) => ({ ...each, endedMs: records.get(DENIED_PREFIX + each.id)?.atMs })),
      client: (id) => id === nodeId ? own : network.client(UsageCopyService, id),
      owners,
      namesOn: (id) => namesOn(records, id),
      nowMs: Date.now,
    });
    const slots = new Slots("calls for usage", MAX_USAGE_CALLS);
    const exportSlots = new Slots("exports of usage", MAX_USAGE_EXPORTS);
    this.clientApis = [clientApi(UsageService, {
      methods: {
        async get(request, context) {
          using _slot = slots.take(slotHolder(context));
          return await usage.totals(request, { scope: scopeOf(context), signal: context.signal });
        },
        async export(request, context) {
          using _slot = exportSlots.take(slotHolder(context));
          const reader = { scope: scopeOf(context), signal: context.signal };
          return await exportUsage(request, { ...reader, usage, identity: options.identity });
        },
      },
      access: { get: { role: "read", scope: "request" }, export: { role: "read", scope: "request" } },
      fields: [rules(GetUsageRequestSchema, {
        name: ({ name }, scope) => void (name !== "" && scope.requireName("show the usage of", name)),
        ...all("free", "sinceMs untilMs"),
      })],
    })];
    this.peerApis = [peerApi(UsageCopyService, { methods: copies })];
  }

  start(): void {
    const { signal } = this.#closing;
    const sources = { ...this.#options, signal };
    const intervalMs = Math.min(MEASURE_INTERVAL_MS, this.#node.config.proofIntervalMs);
    const onError = onFailure(this.#node.log).warn("cannot count or copy usage");
    const options = { pauseMs: intervalMs, startsNow: true, onError, signal };
    this.#loops = [
      repeat(async () => {
        const { store, meter, names } = await this.#local.get();
        await store.sweep({ nowMs: Date.now(), uptimeMs: performance.now() });
        const send = async () => await this.#send(signal) || this.#options.cluster.core.nodes().length === 1;
        await names.renew({ present: () => presentNames(sources), meter, send });
      }, { ...options, pauseMs: MEASURES_PER_SEND * intervalMs }),
      repeat(async () => {
        const { meter, names } = await this.#local.get();
        presentNames(sources).then((present) => names.add(present)).catch(onError);
        for await (const { id, type, name: own = "" } of sources.manager.watch(signal)) {
          const name = nameOfWorkload(sources, id);
          if (name === undefined) continue;
          if (type === (poolOfMember(own) ? "claimed" : "spawned")) meter.noteSpawn(id, name);
          names.add([name]).catch(onError);
        }
      }, options),
      repeat(async () => await measureVolumes((await this.#local.get()).meter, sources), options),
      // The counters keep their totals, so reading each container need not delay the node's start.
      repeat(async () => await measureWorkloads((await this.#local.get()).meter, sources), {
        ...options,
        startsNow: false,
      }),
    ];
  }

  /**
   * Sends this node's last sums, and its copies, to the nodes that remain after its removal. Returns false if
   * no other node is live.
   */
  async handOver(signal: AbortSignal): Promise<boolean> {
    await this.#options.recorder.settled();
    await this.#saveAll({ isLast: true });
    return await this.#send(signal);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    if (this.#loops.length === 0) return;
    await Promise.all(this.#loops.map(({ ended }) => ended));
    // The proof logs of removed workloads may have expired when the agent starts again.
    await this.#saveAll({ ifChanged: true }).catch((error) => {
      this.#node.log.warn("cannot store the sums of usage", { error: reasonOf(error) });
    });
  }

  /** Saves the sums with the newest traffic, because only this process knows the counters of removed links. */
  async #saveAll(options: Parameters<Meter["save"]>[0]): Promise<void> {
    const { meter } = await this.#local.get();
    await measureWorkloads(meter, this.#options).catch(
      onFailure(this.#node.log).warn("cannot count traffic"),
    );
    await meter.save(options);
  }

  async #open(): Promise<Local> {
    const { config: { dataDir, nodeName, proofIntervalMs }, startedMs, log } = this.#node;
    const store = await UsageStore.open(`${dataDir}/${USAGE_DIR}`, { log });
    const { cluster: { records }, owners, identity: { nodeId } } = this.#options;
    const sinceMs = store.days().length === 0 ? 0 : startedMs - proofIntervalMs;
    const meter = await Meter.open({
      path: `${dataDir}/${USAGE_DIR}/meter.json`,
      identity: this.#options.identity,
      nodeName,
      logs: new ProofLogs({ dir: `${dataDir}/${PROOFS_DIR}`, log }),
      store,
      owners,
      nameOf: (id) => nameOfWorkload(this.#options, id),
      proofIntervalMs,
      startedMs,
      nowMs: Date.now,
      steadyMs: () => performance.now(),
      log,
    });
    return { store, meter, names: new NodeNames({ nodeId, records, owners, sinceMs }) };
  }

  async #send(signal: AbortSignal): Promise<boolean> {
    const { core, network } = this.#options.cluster;
    const { store } = await this.#local.get();
    return await sendCopies({ nodeId: this.#node.nodeId, store, nodes: core.nodes(), network, signal });
  }
}
