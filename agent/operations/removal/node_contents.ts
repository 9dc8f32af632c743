import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { ReplicaSchema, type VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { desiredReplicas } from "../../apps/core/situation.ts";
import { runRequest } from "../../scheduling/cron/scheduler.ts";
import { directoryUser, isSameUser } from "../../scheduling/placement/directory_choice.ts";
import { pinnedDirectories } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { listedName, replicaName } from "../../spec/replica_name.ts";
import { isOfGroup } from "../../spec/service_groups.ts";
import { staysUntilExpiry } from "../../spec/ttl.ts";
import { versionName } from "../../storage/images/image_records.ts";
import type { Workload } from "../../workloads/workload.ts";
import { exchangeRecords, type RemovalContext } from "./context.ts";
import type { NodeContents, User } from "./core/removal_plan.ts";
import { isStoppedInPlace, observe } from "../../apps/core/problems.ts";
import { imagesOf } from "../../spec/mounted_images.ts";

/**
 * Returns the workloads and data on this node, after syncing records and states with the live members. Throws
 * if a member does not respond.
 */
export async function listNodeContents(context: RemovalContext, signal: AbortSignal): Promise<NodeContents> {
  const { nodeId, manager, storage: { backupRecords, registers }, desired, scheduling: { placement } } =
    context;
  const copyRefusals = await exchangeRecords(context, signal);
  const volumes = await manager.volumes();
  const uses = placement.folders.uses();
  const judgeOf = placement.policies.judges();
  const describe = async ({ id, name, request }: Named, isActive: boolean): Promise<User> => {
    const group = request.replica && desired.apps.groupOf(request.replica);
    const used = volumes.filter(({ name, usedBy }) =>
      usedBy === id || requestedVolumes(request).includes(name) ||
      (group !== undefined && isOfGroup(name, group))
    );
    const isHere = isActive ||
      uses.some((use) => use.nodeId === nodeId && isSameUser(use, directoryUser(request)));
    const folder = isHere ? pinnedDirectories(request).at(0) : undefined;
    return {
      name,
      request,
      isActive,
      folder,
      stoppedMember: isActive ? stoppedMemberOf(context, request) : undefined,
      volumes: used.map(({ name }) => name),
      judge: await judgeOf(request, id),
    };
  };
  const own = manager.list().filter(({ phase }) => phase !== "stopping")
    .map((each) => ({ id: each.id, name: nameOf(each), request: each.record.request, kind: kindOf(each) }));
  return {
    nodeId,
    copyRefusals,
    users: await Promise.all([
      ...own.filter(({ kind }) => kind === "active").map((each) => describe(each, true)),
      ...dormant(context).map((each) => describe(each, false)),
    ]),
    staying: own.flatMap(({ name, kind }) => kind === "active" ? [] : { name, kind }),
    volumes: volumes.map(({ name, path, isMirrored }) => ({
      name,
      isMissing: path === undefined && !isMirrored,
    })),
    homes: registers.records.homes.all().filter((home) => home.nodeId === nodeId)
      .map((home) => ({ ...home, project: desired.apps.directories.get(home.application).home })),
    backups: backupRecords.places().filter((place) => place.nodeId === nodeId)
      .map(({ volume: id }) => ({ id, name: registers.records.get(id)?.name ?? id })),
    images: await loadedImages(context),
  };
}

/** Returns a workload's name for messages. */
export function nameOf({ id, spec }: Workload): string {
  return listedName(spec) ?? id;
}

/** Returns "active" for a workload that can be moved. Otherwise, returns the reason why it is not moved. */
export function kindOf(
  { phase, record: { outcome, request } }: Workload,
): NodeContents["staying"][number]["kind"] | "active" {
  if (outcome !== undefined) return "ended";
  if (phase === "paused") return "paused";
  if (request.job !== undefined) return "job";
  if (staysUntilExpiry(request)) return "expiring";
  if (request.replica?.isGlobal) return "global";
  if (phase !== "stopped") return "active";
  return request.replica === undefined ? "suspended" : "stopped";
}

interface Named {
  id: string;
  name: string;
  request: VmSpawnRequest;
}

/**
 * Returns the name of a stopped replica that shares volumes with this replica, so that both can only move
 * together. Returns undefined if there is none. Replicas that are merely unhealthy are ignored, because they
 * may recover while the move waits.
 */
function stoppedMemberOf(
  { cluster: { core }, storage, desired: { apps } }: RemovalContext,
  { replica }: VmSpawnRequest,
): string | undefined {
  if (replica === undefined) return undefined;
  const observed = observe(core.replicas(replica.application), apps.rollout(replica.application)?.value);
  const member = apps.otherMembers(replica, storage.registers.records).find(({ id }) =>
    isStoppedInPlace(id, observed)
  );
  return member && replicaName({ ...replica, service: member.release.service.name, slot: member.slot });
}

/** Returns the cron schedules and the replicas that are currently not running on any node. */
function dormant(
  { cluster: { core }, desired: { apps, schedules } }: RemovalContext,
): Named[] {
  const active = new Set(
    core.list().filter(({ workload }) => !isOneOf(workload.status, ["stopped", "completed", "failed"]))
      .map(({ workload }) => workload.id),
  );
  const replicas = [...apps.names].flatMap((application) => {
    const revision = apps.revisions.get(application, apps.rollout(application)?.value.serving ?? "");
    return desiredReplicas(revision).flatMap(({ id, slot, release: { service } }) => {
      if (active.has(id) || service.isGlobal) return [];
      const place = { application, service: service.name, slot };
      const replica = create(ReplicaSchema, { ...place, slotId: slotId(place) });
      return { id, name: replicaName(replica), request: { ...service.template, replica } };
    });
  });
  return [
    ...replicas,
    ...schedules.list().map((each) => ({
      id: each.id,
      name: `schedule ${each.request.name || each.id}`,
      request: runRequest(each, 0),
    })),
  ];
}

/**
 * Returns this node's images that were loaded or built locally: the latest version of each name, and the
 * versions that a schedule or a rollback needs.
 */
async function loadedImages(
  { images, storage: { imageRecords }, desired: { apps, schedules } }: RemovalContext,
): Promise<NodeContents["images"]> {
  const templates = [...apps.names].flatMap((name) => apps.revisions.list(name)).flatMap(({ value }) =>
    value.services
  )
    .map(({ service }) => service.template);
  const versions = [...templates, ...schedules.list().map(({ request }) => request)].flatMap(imagesOf)
    .map(({ imageRef, imageDigest: digest }) => ({ name: imageRecords.get(imageRef)?.name, digest }));
  const present = new Set((await images.names()).map(({ digest }) => digest));
  const found = [...imageRecords.list(), ...versions]
    .flatMap(({ name, digest }) =>
      name !== undefined && present.has(digest) ? { imageRef: name, digest } : []
    );
  return [...new Map(found.map((each) => [versionName(each.imageRef, each.digest), each])).values()];
}
