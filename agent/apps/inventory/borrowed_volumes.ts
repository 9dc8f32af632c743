/**
 * Decides whether a new schedule may mount volumes that belong to an application or to another workload. Its runs
 * may always read them. They may write to them with consent, but never to a database's directory.
 *
 * @module
 */

import { create } from "@bufbuild/protobuf";
import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PreviewRequestSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { databaseAt, scheduledWriterReason } from "../../../runtime/volumes/databases.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { MissingConsent } from "../validation/consent.ts";
import { OtherUsers, type UserSources } from "./other_users.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

const ACTION = "create the schedule";

export interface BorrowingOptions extends UserSources {
  nodeId: string;
  core: Pick<ClusterCore, "list">;
  volumeRecords: Pick<VolumeRecords, "holders">;
  manager: Pick<WorkloadManager, "preview">;
  network: Pick<PeerNetwork, "peer">;
  /** Whether the client consents to a second writer. */
  allowsSharedWrites: boolean;
  signal: AbortSignal;
}

/**
 * Checks the volumes of a schedule's `run`, and returns the volumes of others to which it may write. Throws
 * `precondition`, with the tag "shared-writes" if only the consent is missing.
 */
export async function checkBorrowing(run: VmSpawnRequest, options: BorrowingOptions): Promise<string[]> {
  const owners = ownersOf(requestedVolumes(run), options);
  if (owners.size === 0) return [];
  const describe = (name: string) => `volume "${name}" of ${owners.get(name)}`;
  const [first] = owners.keys();
  if (run.backup !== undefined) {
    const reason = `its backups would include ${describe(first)}; turn on the owner's backups instead`;
    throw cannot(ACTION, "precondition", reason);
  }
  const written = run.mounts.filter(({ type, source, readOnly }) =>
    type === "volume" && owners.has(source) && !readOnly
  );
  for (const mount of written) {
    const database = knownDatabase(mount, { ...options, run }) ??
      await foundDatabase(mount, { ...options, run });
    if (database === undefined) continue;
    throw cannot(
      ACTION,
      "precondition",
      scheduledWriterReason({ name: database.name, target: mount.target }),
    );
  }
  const names = requestedVolumes({ mounts: written });
  if (names.length === 0 || options.allowsSharedWrites) return names;
  const risk = `its runs would write to ${names.map(describe).join(", and to ")}. ` +
    "That can corrupt the data, unless the programs are made for several writers";
  throw new MissingConsent(
    `${ACTION} without consent`,
    `${risk}; if they are, add --yes (in the API, allowsSharedWrites). ` +
      'To only read a volume, add ":ro" to its mount',
    { tag: "shared-writes", explanation: `${risk}.` },
  );
}

/** Returns who owns each of the volumes that have an owner. An application that is down still does; a job does not. */
function ownersOf(volumes: readonly string[], { store, core }: UserSources): Map<string, string> {
  const lasting = core.list().filter(({ workload }) => !hasEnded(workload) && !workload.sourceRequest?.job);
  const users = new OtherUsers({ store, core: { list: () => lasting }, schedules: [] });
  return new Map(volumes.flatMap((name) => {
    // The record of an application that is down omits the volumes that are named after it.
    const namesake = ownerByName(name);
    const isDown = !store.names.has(namesake) && store.directories.all().has(namesake);
    const [owner = isDown ? `application "${namesake}"` : undefined] = users
      .ofVolume({ id: name, name }, { except: "", directories: [] });
    return owner === undefined ? [] : [[name, owner] as const];
  }));
}

/** Returns the database in a mount, judging by the paths at which the run and the other workloads mount it. */
function knownDatabase(
  { source, subpath }: Mount,
  { run, core }: Pick<BorrowingOptions, "core"> & { run: VmSpawnRequest },
): { name: string } | undefined {
  const requests = [run, ...core.list().flatMap(({ workload }) => workload.sourceRequest ?? [])];
  return requests.flatMap(({ mounts, env, imageRef }) =>
    mounts.filter((each) => each.type === "volume" && each.source === source && each.subpath === subpath)
      .flatMap(({ target }) => databaseAt(target, { env, imageRef }) ?? [])
  ).at(0);
}

/** Asks the node that has a mount's volume whether the mount contains the files of a database. */
async function foundDatabase(
  mount: Mount,
  { run, nodeId, volumeRecords, manager, network, signal }: BorrowingOptions & { run: VmSpawnRequest },
): Promise<{ name: string } | undefined> {
  const [holder] = volumeRecords.holders(mount.source);
  if (holder === undefined) return undefined;
  const job = { ...run.job!, borrowedVolumes: [mount.source] };
  const question = create(PreviewRequestSchema, {
    requests: [{ ...run, mounts: [mount], node: "", job }],
    skipsPorts: true,
    findsDatabases: true,
  });
  const { verdicts } = holder.nodeId === nodeId
    ? await manager.preview(question)
    : await network.peer(holder.nodeId).preview(question, { signal });
  return verdicts[0].databases.at(0);
}
