import { isDeepStrictEqual } from "node:util";
import type { ClaimRules, Containment } from "../../runtime/contract/network_rules.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { owningApplication } from "../spec/replica_name.ts";
import type { WorkloadContext } from "./context.ts";
import { networkRulesFor } from "./spawner.ts";
import type { Workload } from "./workload.ts";

/** Changes the network rules of existing containers, as policies, containment and claims demand. */
export class RuleUpdates {
  readonly #context: WorkloadContext;
  /** Workloads with a queued check of their containment. One is enough, and more would fill the queue. */
  readonly #awaitingContainment = new WeakSet<Workload>();

  constructor(context: WorkloadContext) {
    this.#context = context;
  }

  /**
   * Applies the network rules of the current policies to all workloads, in the background. `isFirst` says
   * that no rules have changed since this agent took over the running containers, so their current rules need
   * not be read again.
   */
  applyPolicies({ isFirst = false } = {}): void {
    const context = this.#context;
    for (const workload of context.workloads.values()) {
      context.background("cannot change the network rules of a workload", workload.id, () => {
        return context.queue.run(workload.id, () => this.#apply(workload, { isFirst }));
      });
    }
  }

  /** Applies changes of containment to the workloads of an application, or to all, in the background. */
  applyContainment(application?: string): void {
    const context = this.#context;
    for (const workload of context.workloads.values()) {
      const isMeant = application === undefined || owningApplication(workload.spec) === application;
      if (!isMeant || this.#awaitingContainment.has(workload)) continue;
      this.#awaitingContainment.add(workload);
      const apply = async (): Promise<void> => {
        this.#awaitingContainment.delete(workload);
        const applied = workload.container?.networkRules?.containment;
        if (isDeepStrictEqual(applied, this.#containmentOf(workload, applied))) return;
        await this.#apply(workload);
      };
      context.background("cannot change the containment of a workload", workload.id, () => {
        return context.queue.run(workload.id, apply).finally(() =>
          this.#awaitingContainment.delete(workload)
        );
      });
    }
  }

  /**
   * Restricts a running sandbox by the rules of its claim, and resolves once they are in force. They are stored with
   * the container, so they also apply after each later start.
   */
  async restrictEgress(workload: Workload, claimed: ClaimRules): Promise<void> {
    const { queue, options: { later } } = this.#context;
    if (workload.spec.networkMode?.type === "host") {
      throw cannot("restrict the sandbox's egress", "invalid", "its pool uses the node's network");
    }
    await queue.run(workload.id, () => this.#apply(workload, { claimed }));
    await later.discovery?.sendClients();
    if (workload.phase === "running" && workload.container?.networkRules?.claimed !== undefined) return;
    throw cannot("restrict the sandbox's egress", "unavailable", "it has stopped");
  }

  /** Returns the containment that a container needs. It keeps the `applied` one until the cluster's records are open. */
  #containmentOf({ record }: Workload, applied: Containment | undefined): Containment | undefined {
    const { apps } = this.#context.options.later;
    return apps === undefined ? applied : apps.containmentOf(record.request, { wasFree: !applied });
  }

  async #apply(
    workload: Workload,
    { isFirst, claimed }: { isFirst?: boolean; claimed?: ClaimRules } = {},
  ): Promise<void> {
    const { engine, log, policies } = this.#context.options;
    const { id, record } = workload;
    if (workload.phase === "stopping" || this.#context.workloads.get(id) !== workload) return;
    const { own } = await policies.choose(record.request);
    const { networkRules } = isFirst && workload.container || await engine.get(id);
    const containment = this.#containmentOf(workload, networkRules?.containment);
    const ofPolicies = policies.networkRules(own, claimed ?? networkRules?.claimed);
    const rules = networkRulesFor(workload.spec, { ofPolicies, containment });
    if (JSON.stringify(networkRules) === JSON.stringify(rules)) return;
    await engine.setNetworkRules(id, rules);
    workload.container &&= { ...workload.container, networkRules: rules };
    this.#context.options.onChange();
    if (claimed === undefined) log.info("network rules of a workload changed", { id });
  }
}
