/** Decides which workloads count as public clients, and keeps the rules of running workloads up to date. */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Containment } from "../../runtime/contract/network_rules.ts";
import { type Log, onFailure } from "../../runtime/lib/log.ts";
import { repeat } from "../../runtime/lib/repeat.ts";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import { networkOf } from "../../runtime/network/egress/cluster_networks.ts";
import type { Records } from "../cluster/records/records.ts";
import { SCOPE_PREFIX, scopesOf, storedScopes } from "../cluster/secrets/scope_records.ts";
import type { Feature } from "../rpc/mod.ts";
import { owningApplication } from "../spec/replica_name.ts";
import { intersectCidr } from "../trust/policy/networks.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { FIREWALL_POLL_MS, type PortAccessFeature } from "./ports/access/mod.ts";
import { PORT_ACCESS_PREFIX } from "./ports/access/records.ts";

export interface ContainmentOptions {
  records: Records;
  apps: {
    isOfTenant(application: string): boolean | undefined;
    watch(changed: (application: string) => void): void;
  };
  manager: Pick<WorkloadManager, "applyContainment">;
  portAccess: Pick<PortAccessFeature, "publicPorts">;
  networks: Pick<HostNetwork, "setHostAccess">;
  log: Log;
}

export class ScopeContainment implements Feature {
  readonly #options: ContainmentOptions;
  readonly #stack = new AsyncDisposableStack();

  constructor(options: ContainmentOptions) {
    this.#options = options;
  }

  /**
   * Returns the containment of a workload, if it has any. `wasFree` says that the workload runs without one. It
   * then stays free while this node cannot read who has created its application.
   */
  of(request: VmSpawnRequest, { wasFree = false } = {}): Containment | undefined {
    const { records, apps } = this.#options;
    const application = owningApplication(request);
    const scopes = scopesOf(records, application ?? request.name).filter(({ isContained }) => isContained);
    if (scopes.length === 0) return undefined;
    const isOfTenant = application === undefined ? !request.isListed : apps.isOfTenant(application);
    if (!(isOfTenant ?? !wasFree)) return undefined;
    const openRanges = scopes.map(({ privateRanges }) =>
      privateRanges.flatMap((text) => networkOf(text) ?? [])
    )
      .reduce((ours, theirs) => ours.flatMap((a) => theirs.flatMap((b) => intersectCidr(a, b) ?? [])));
    return { openRanges };
  }

  start(): void {
    const { records, apps, manager, log } = this.#options;
    const onError = onFailure(log).warn(
      "cannot tell which ports of the cluster contained workloads may reach",
    );
    const ports = repeat(() => this.#openPublicPorts(), {
      everyMs: FIREWALL_POLL_MS,
      startsNow: true,
      onError,
    });
    this.#stack.defer(() => ports.stop());
    for (const prefix of [SCOPE_PREFIX, PORT_ACCESS_PREFIX]) {
      this.#stack.defer(records.listen(prefix, ports.wake));
    }
    this.#stack.defer(records.listen(SCOPE_PREFIX, () => manager.applyContainment()));
    apps.watch((application) => this.#stack.disposed || manager.applyContainment(application));
    manager.applyContainment();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }

  async #openPublicPorts(): Promise<void> {
    const { records, portAccess, networks } = this.#options;
    const isNeeded = storedScopes(records).some(({ isContained }) => isContained);
    await networks.setHostAccess({ publicPorts: isNeeded ? await portAccess.publicPorts() : [] });
  }
}
