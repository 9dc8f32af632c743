/**
 * Decides whether a failed update has left the data untouched, so that the old version can return by itself. The
 * evidence is the *footprint* of each new container: whether its writable mounts have changed, and what it has
 * connected to. A wrong "untouched" starts an old image on migrated data, so every doubt counts as a change.
 *
 * The inquiry has two rounds. The first stops nothing, so that it interrupts no migration in progress. Its result
 * is stored in the rollout, from which any controller can perform the second: stop the replicas, and ask again.
 *
 * @module
 */
import type { AppRevision, AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { commonDirectory } from "../../spec/directories.ts";
import { asBindMounts } from "../../spec/directory_volumes.ts";
import { needsAdmin } from "../../spec/host/host_privileges.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { canWrite, mayHaveStarted } from "./changed_data.ts";
import { desiredReplicas, type Inquiry, type Situation } from "./situation.ts";
import { databasesIn, runsSideBySide } from "./update_order.ts";

/**
 * Returns the next round of the inquiry into a failed update; undefined if no footprints could settle the
 * question. `undone` is the state in which the update goes back. `crashingIds` stay stopped in any case.
 */
export function inquiryOf(
  situation: Situation,
  { undone, crashingIds }: { undone: AppRollout; crashingIds: readonly string[] },
): Inquiry | undefined {
  const { target, rollout, instances } = situation;
  const names = target.services.map(({ service }) => service.name);
  const clients = names.filter((name) => databasesIn(situation, name).length > 0);
  const databases = [...new Set(clients.flatMap((name) => databasesIn(situation, name)))];
  // A job can use a database without saying so, so every new replica of an application with a database counts.
  const started = desiredReplicas(target).filter((replica) =>
    !rollout.servingIds.includes(replica.id) && (databases.length > 0 || canWrite(situation, replica)) &&
    mayHaveStarted(situation, replica)
  );
  const replicas = started.flatMap(({ id }) => instances.get(id) ?? []).filter(({ isLive }) => isLive);
  const hasSecretWay = started.some(({ release: { service } }) =>
    needsAdmin(service.template) ||
    databases.some((name) => name !== service.name && bypassesNetwork(target, [service.name, name]))
  );
  if (replicas.length < started.length || hasSecretWay) return undefined;
  // A replica that keeps running could change the data after its footprint was read. Spare only those that
  // already receive requests, and whose old version does not wait for them.
  const toStop = started.filter((replica) => {
    const { name } = replica.release.service;
    return !rollout.addedIds.includes(replica.id) ||
      (!runsSideBySide(target, name) && (clients.includes(name) || canWrite(situation, replica)));
  }).map(({ id }) => instances.get(id)!).filter(({ workload }) => !hasEnded(workload));
  const addresses = [...instances.values()].map(({ workload }) => workload.address);
  const isOutside = (peer: string) =>
    !peer.includes("/") && !isPrivateAddress(peer) && !addresses.includes(peer);
  const isUntouched: Inquiry["isUntouched"] = ({ workload }, { areFilesUnchanged, peers }) => {
    if (!areFilesUnchanged || databases.length === 0) return areFilesUnchanged;
    // Any service can pass a connection on, as a pooler does, also without `depends_on`. A public address can
    // be that of a node, whose published port leads back into the application.
    const hasWayBack = target.services.some(({ service: { name, template } }) =>
      name !== workload.sourceRequest!.replica!.service &&
      template.publish.length + Object.keys(template.ports).length > 0
    );
    return peers?.every((peer) => isOutside(peer) && !hasWayBack) ?? false;
  };
  const inquiredIds = started.map(({ id }) => id);
  if (rollout.inquiredIds.length > 0 || inquiredIds.length === 0) {
    if (inquiredIds.some((id) => !rollout.inquiredIds.includes(id))) return undefined;
    return { toStop, toAsk: replicas, isUntouched, rollout: { ...undone, isUntouched: true } };
  }
  const pausedIds = replicas.map(({ workload }) => workload)
    .filter(({ id, status }) => status !== "stopped" && !crashingIds.includes(id)).map(({ id }) => id);
  return {
    toStop: [],
    toAsk: toStop.some(({ workload }) => pausedIds.includes(workload.id)) ? replicas : [],
    isUntouched,
    rollout: { ...rollout, problem: undone.problem, inquiredIds, pausedIds },
  };
}

/** Returns whether a client could reach a database unseen: over loopback, or through a Unix socket in a common mount. */
function bypassesNetwork({ services }: AppRevision, names: [client: string, database: string]): boolean {
  const [client, database] = names.map((name) =>
    services.find(({ service }) => service.name === name)!.service.template
  ).map(asBindMounts);
  const [own, theirs] = [client, database].map(({ mounts }) => mounts.filter(({ type }) => type === "bind"));
  return database.networkMode !== "" ||
    requestedVolumes(client).some((volume) => requestedVolumes(database).includes(volume)) ||
    commonDirectory(
      own.map(({ source }) => source),
      theirs.filter(({ readOnly }) => !readOnly).map(({ source }) => source),
    ) !== undefined;
}
