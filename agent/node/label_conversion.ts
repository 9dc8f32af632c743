import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { membersBelow, SEALED_LABELS_LEVEL } from "../cluster/core/upgrades.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { LabelKey, Releases } from "./label_key.ts";

/** Reports whether all members run a release that encrypts labels. */
export function releasesOf({ core, members: { enrolled }, durable }: ClusterSubsystem): Releases {
  if (membersBelow(core, SEALED_LABELS_LEVEL).length > 0) return "mixed";
  const nodes = core.nodes();
  const heard = new Set(
    nodes.filter(({ isSelf, header }) => isSelf || header !== undefined).map(({ id }) => id),
  );
  // Without enrolment, only gossip names the members.
  if (!enrolled.isEnforced && durable.hadPeers && nodes.length === 1) return "unknown";
  const members = enrolled.isEnforced
    ? enrolled.everyone.filter(({ id }) => enrolled.isMember(id))
    : nodes.filter(({ kind }) => kind === "hypercore");
  return members.every(({ id }) => heard.has(id)) ? "upgraded" : "unknown";
}

export interface LabelConversionOptions {
  cluster: ClusterSubsystem;
  manager: Pick<WorkloadManager, "sealLabels">;
  labelKey: LabelKey;
  log: Log;
}

/**
 * Encrypts the labels of this node's containers as soon as all members are upgraded. Call it at the end of the
 * start, so that an upgrade whose agent does not start can still restore the previous release.
 */
export function convertLabels({ cluster, manager, labelKey, log }: LabelConversionOptions): AsyncDisposable {
  let wasAllowed = false;
  let conversion = Promise.resolve();
  const check = () => {
    const isAllowed = labelKey.isAllowed(releasesOf(cluster));
    if (isAllowed && !wasAllowed) {
      conversion = conversion.then(() => labelKey.create()).then(() => manager.sealLabels()).catch((error) =>
        log.error("cannot store the key for the labels of containers", { reason: reasonOf(error) })
      );
    }
    wasAllowed = isAllowed;
  };
  cluster.labels.onRefresh = check;
  check();
  return {
    async [Symbol.asyncDispose]() {
      cluster.labels.onRefresh = () => {};
      await conversion;
    },
  };
}
