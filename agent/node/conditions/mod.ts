/**
 * Node conditions: detects whether this node can do its work. probes.ts tests the disk, container runtime,
 * proxy and network link, and prober.ts decides when one of them has failed. The cluster core publishes the
 * failure as a condition, and unserved_workloads.ts evicts the affected workloads. See
 * docs/explanations/failover.md.
 */

import { isDeepStrictEqual } from "node:util";
import type { RuntimeProcesses } from "../../../runtime/container/runtime_processes.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { type Condition, conditionText, type ProbeResults } from "../../cluster/core/liveness/conditions.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { StorageSubsystem } from "../../storage/mod.ts";
import type { NodeContext } from "../../subsystem.ts";
import { Prober, TICK_MS } from "./prober.ts";
import { diskProbe, networkProbe, proxyProbe, runtimeProbe } from "./probes.ts";
import { markUnseenExits } from "./unseen_exits.ts";
import { UnservedWorkloads, type UnservedWorkloadsOptions } from "./unserved_workloads.ts";

export interface NodeConditionsOptions extends UnservedWorkloadsOptions {
  cluster: Pick<ClusterSubsystem, "network" | "core" | "driver" | "events">;
  storage: Pick<StorageSubsystem, "failedVolumes" | "outdatedVolumes">;
  processes: RuntimeProcesses;
  runtimeCheck: { readonly failure: string | undefined };
  proxy: { readonly failure?: string };
}

/** Runs this node's health probes from `start` until disposal, and acts on the results. */
export class NodeConditions implements Feature {
  readonly #node: NodeContext;
  readonly #options: NodeConditionsOptions;
  readonly #closing = new AbortController();
  readonly #probers: ReadonlyMap<Condition, Prober>;
  readonly #unserved: UnservedWorkloads;
  #results: ProbeResults = { failed: [], inDoubt: [] };
  #running: Promise<void> | undefined;

  constructor(node: NodeContext, options: NodeConditionsOptions) {
    const { cluster: { core }, processes, runtimeCheck } = options;
    this.#node = node;
    this.#options = options;
    this.#unserved = new UnservedWorkloads(options);
    this.#probers = new Map([
      ["disk", new Prober(diskProbe(node.config.dataDir))],
      ["runtime", new Prober(runtimeProbe(processes, runtimeCheck))],
      ["proxy", new Prober(proxyProbe(options.proxy))],
      ["network", new Prober(networkProbe(() => core.watcherAddresses(), this.#closing.signal))],
    ]);
  }

  start(): void {
    const onError = onFailure(this.#node.log).warn(
      "cannot check this node's disk, runtime, proxy and network",
    );
    this.#running =
      repeat(() => this.#check(), { everyMs: TICK_MS, onError, signal: this.#closing.signal }).ended;
  }

  /** Stops probing. Does not wait for running probes, because they may hang. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#running;
  }

  async #check(): Promise<void> {
    for (const prober of this.#probers.values()) await prober.tick();
    this.#publish();
    await markUnseenExits(this.#options, { isRuntimeInDoubt: this.#results.inDoubt.includes("runtime") });
    const { storage } = this.#options;
    await this.#unserved.review({
      conditions: this.#results.failed,
      failedVolumes: storage.failedVolumes(),
      outdatedVolumes: storage.outdatedVolumes(),
    });
  }

  #publish(): void {
    const { core, driver, network } = this.#options.cluster;
    const before = this.#results;
    const parts = (test: (prober: Prober) => boolean) =>
      [...this.#probers].filter(([, prober]) => test(prober)).map(([part]) => part);
    const results = this.#results = {
      failed: parts(({ failure }) => failure !== undefined),
      inDoubt: parts(({ isInDoubt }) => isInDoubt),
    };
    if (isDeepStrictEqual(results, before)) return;
    // If this node's network link was dropping large packets and has recovered, reopen the connections to
    // other nodes. On the old connections, TCP may wait minutes before it retransmits.
    if (core.hasBadLink && !results.failed.includes("network")) {
      network.reconnect("this node's network connection was dropping large packets");
    }
    driver.input((nowMs) => core.probed(nowMs, results));
    if (!isDeepStrictEqual(results.failed, before.failed)) this.#report(results.failed);
  }

  #report(conditions: readonly Condition[]): void {
    const { config: { nodeName }, log } = this.#node;
    const text = conditionText(conditions);
    const errors = Object.fromEntries(conditions.map((each) => [each, this.#probers.get(each)!.failure]));
    if (text === undefined) log.info("this node can serve again");
    else log.error("this node cannot serve", errors);
    const value = `Node "${nodeName}" ${text === undefined ? "can serve again" : `cannot serve: ${text}`}`;
    this.#options.cluster.events.emit(nodeName, { case: "note", value }, { isShared: true });
  }
}
