/** Nodes with real meters, stores and copies, whose workloads, clocks and lives a test decides. */

import { appendFileSync } from "node:fs";
import { type Client, createClient, createRouterTransport } from "@connectrpc/connect";
import { UsageCopyService } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import type { ContainerMetrics } from "../../../runtime/engine.ts";
import { silentLog as log } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { KnownNode } from "../../rpc/ask_nodes.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import { nextBody, type ProofKind, type ProofTail } from "../proof/body.ts";
import { entryLine, signBody } from "../proof/entry.ts";
import { ProofLogs } from "../proof/log.ts";
import { ClusterUsage, type UsageReader } from "./cluster_usage.ts";
import { copyService, sendCopies } from "./copies.ts";
import { Meter } from "./meter.ts";
import { namesOn, NodeNames } from "./node_names.ts";
import { NameOwners } from "./owners.ts";
import { UsageStore } from "./store.ts";

export const PROOF_INTERVAL_MS = 60_000;
export const SIGNAL: AbortSignal = new AbortController().signal;

/** A workload that uses half a CPU and 1 GiB, and sends 1 MB a second. Its times are true times. */
export interface Run {
  id: string;
  name: string;
  node: TestNode;
  startMs: number;
  /** When it ends or has ended. */
  endMs: number;
  /** Its start by the node's clock. */
  startedAtMs: number;
  tail?: ProofTail;
  /** When the present agent wrote the newest proof. */
  provenMs?: number;
}

export class TestCluster implements Disposable {
  /** The true time, in milliseconds since the epoch. */
  nowMs: number;
  readonly dir: string = Deno.makeTempDirSync();
  readonly nodes: TestNode[];
  /** All nodes share the records, as if they replicated at once. */
  readonly records: RecordStore;
  readonly owners: NameOwners;
  /** Reads usage, with a right clock. */
  readonly usage: ClusterUsage;

  constructor(records: RecordStore, { nowMs, size }: { nowMs: number; size: number }) {
    this.nowMs = nowMs;
    this.records = records;
    this.owners = new NameOwners(records);
    this.nodes = Array.from({ length: size }, (_, index) => new TestNode(this, `n${index + 1}`));
    this.usage = new ClusterUsage({
      core: { nodes: () => this.known() },
      members: () => this.nodes,
      client: (id) => this.client(id),
      owners: this.owners,
      namesOn: (id) => namesOn(records, id),
      nowMs: () => this.nowMs,
    });
  }

  known(self?: TestNode): KnownNode[] {
    return this.nodes.map((node) => {
      const life = node.isUp ? "live" : "failed";
      return { id: node.id, name: node.name, isSelf: node === self, life, kind: "hypercore" };
    });
  }

  client(nodeId: string): Client<typeof UsageCopyService> {
    return this.nodes.filter(({ id }) => id === nodeId)[0].client;
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.dir, { recursive: true });
  }
}

/** Returns who reads with a token of a scope. */
export function tenant(name: string): UsageReader {
  return { scope: { name, covers: (each) => scopeCovers(name, each) }, signal: SIGNAL };
}

export class TestNode {
  readonly name: string;
  readonly identity = memoryIdentity();
  readonly id: string = this.identity.nodeId;
  readonly client: Client<typeof UsageCopyService>;
  readonly running = new Set<Run>();
  /** The runs that have stopped since the traffic was counted. Only the agent's memory has their counters. */
  readonly stopped = new Set<Run>();
  isUp = false;
  /** When the node was declared lost. */
  endedMs?: number;
  /** By how much its clock is ahead, in milliseconds. */
  aheadMs = 0;
  store!: UsageStore;
  meter!: Meter;
  #names!: NodeNames;
  readonly #cluster: TestCluster;
  readonly #logs: ProofLogs;
  readonly #clock = (): number => this.#cluster.nowMs + this.aheadMs;

  constructor(cluster: TestCluster, name: string) {
    this.name = name;
    this.#cluster = cluster;
    this.#logs = new ProofLogs({ dir: `${cluster.dir}/${name}/proofs`, log });
    Deno.mkdirSync(this.#logs.dir, { recursive: true });
    const service = copyService(this.id, () => Promise.resolve(this), this.#clock);
    const transport = createRouterTransport((router) => router.service(UsageCopyService, service));
    this.client = createClient(UsageCopyService, transport);
  }

  /** Starts an agent. Whatever the previous one has not stored is lost. */
  async start(): Promise<void> {
    const { dir, records, owners, nowMs: bootMs } = this.#cluster;
    this.store = await UsageStore.open(`${dir}/${this.name}/usage`, { log });
    this.#names = new NodeNames({ nodeId: this.id, records, owners, sinceMs: 0 });
    this.meter = await Meter.open({
      path: `${dir}/${this.name}/usage/meter.json`,
      identity: this.identity,
      nodeName: this.name,
      logs: this.#logs,
      store: this.store,
      owners,
      nameOf: (id) => this.running.values().find((run) => run.id === id)?.name,
      proofIntervalMs: PROOF_INTERVAL_MS,
      startedMs: this.#clock(),
      nowMs: this.#clock,
      steadyMs: () => this.#cluster.nowMs - bootMs,
      log,
    });
    this.isUp = true;
    this.stopped.clear();
    for (const run of this.running) {
      run.provenMs = undefined;
      const hasDied = run.endMs < bootMs;
      this.prove(run, hasDied ? "exit" : "resume", { isMeasured: !hasDied });
      if (hasDied) this.running.delete(run);
    }
    await this.saveAndCopy();
  }

  /** Cuts the power. */
  die(): void {
    this.isUp = false;
    for (const run of this.running) run.endMs = Math.min(run.endMs, this.#cluster.nowMs);
  }

  async spawn({ id, name, forMs }: { id: string; name: string; forMs: number }): Promise<Run> {
    const { nowMs } = this.#cluster;
    const run = { id, name, node: this, startMs: nowMs, endMs: nowMs + forMs, startedAtMs: this.#clock() };
    this.running.add(run);
    this.prove(run, "start");
    this.meter.noteSpawn(id, name);
    await this.#names.add([name]);
    return run;
  }

  stop(run: Run): void {
    run.endMs = this.#cluster.nowMs;
    this.prove(run, "exit");
    this.running.delete(run);
    this.stopped.add(run);
  }

  /** Appends a proof, as `ProofRecorder` does. */
  prove(run: Run, kind: ProofKind, { isMeasured = true } = {}): void {
    const { nowMs } = this.#cluster;
    const ageMs = nowMs - run.startMs;
    const state = kind === "exit" ? { isLast: true, memoryBytes: 0 } : { ageMs, memoryBytes: 2 ** 30 };
    const metrics = { pid: 1, cpuUs: ageMs * 500, ...state } as ContainerMetrics;
    const body = nextBody(
      { ...RUN, workload: run.id, node: this.id, startedAtMs: run.startedAtMs },
      {
        kind,
        nowMs: this.#clock(),
        sinceLastMs: run.provenMs && nowMs - run.provenMs,
        metrics: isMeasured ? metrics : undefined,
      },
      run.tail,
    );
    const entry = { ...signBody(body, this.identity), ...(!run.tail && { spec: { name: run.name } }) };
    appendFileSync(this.#logs.path(run.id), `${entryLine(entry)}\n`);
    run.tail = entry;
    run.provenMs = nowMs;
  }

  async endOwner(scope: string): Promise<void> {
    await this.#cluster.owners.end(scope, this.#clock());
  }

  async countTraffic(): Promise<void> {
    await this.meter.countTraffic([...this.stopped, ...this.running].map(({ id, startMs, endMs }) => {
      const bytes = (Math.min(endMs, this.#cluster.nowMs) - startMs) * 1_000;
      return {
        id,
        link: id,
        networkInBytes: 0,
        networkOutBytes: bytes,
        externalInBytes: 0,
        externalOutBytes: bytes,
      };
    }));
    this.stopped.clear();
  }

  /** Does what `NodeUsage` does every five minutes. */
  async saveAndCopy(): Promise<void> {
    const network = { client: (_service, id) => this.#cluster.client(id) } as Pick<PeerNetwork, "client">;
    const nodes = this.#cluster.known(this);
    await this.#names.renew({
      present: () => Promise.resolve(Array.from(this.running, ({ name }) => name)),
      meter: this.meter,
      send: () => sendCopies({ nodeId: this.id, store: this.store, nodes, network, signal: SIGNAL }),
    });
  }
}

const RUN = {
  generation: 1,
  restarts: 0,
  image: "web:1",
  imageDigest: "",
  specHash: "0".repeat(64),
  hypervisorType: "runc",
  milliCpus: 1_000,
  memoryLimitBytes: 2 ** 31,
  pid: 1,
};
