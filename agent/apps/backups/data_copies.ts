/** Plans and words a restore that gives one application the data of another. */

import { create, fromBinary } from "@bufbuild/protobuf";
import { type CopiedPart, CopiedPartSchema } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { type Preview, PreviewSchema } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { ProjectSchema } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { COPIED_DATA_LEVEL, requireUpgraded } from "../../cluster/core/upgrades.ts";
import type { AppStore } from "../store/app_store.ts";
import { copiedMounts, type Mounting } from "./copied_mounts.ts";
import type { AppRestorePoint, RestorePoints } from "./restore_points.ts";

const OTHER_FILES = "other files in the same volume or project directory stay, but what is written to them " +
  "during the copy may be only in the kept volumes. Services that use them restart too";

type Store = Pick<AppStore, "record" | "releases" | "directories" | "rollout" | "revisions">;

interface CopyRequest {
  application: string;
  from: string;
  action: string;
}

export interface DataCopy extends CopyRequest {
  parts: CopiedPart[];
  /** The volumes that get the parts. */
  volumes: AppRestorePoint["volumes"];
  /** The mounts that keep their data. */
  left: string[];
}

/** Throws unless the applications differ and are deployed, and all nodes can copy data. */
export function requireCopyable(
  { application, from, action }: CopyRequest,
  { store, core }: { store: Store; core: Pick<ClusterCore, "nodes" | "isMember"> },
): void {
  if (from === application) {
    throw cannot(action, "invalid", "they are the same application; leave out --from");
  }
  const absent = [from, application].find((name) => store.record(name) === undefined);
  if (absent !== undefined) {
    const reason = `"${absent}" is not deployed, so its mounts are unknown; first run "hypercore up" for it`;
    throw cannot(action, "precondition", reason);
  }
  requireUpgraded(core, { action, feature: "--from", level: COPIED_DATA_LEVEL });
}

/** Returns what a restore point of the source gives the application. Throws `precondition` if that is nothing. */
export function planCopy(
  { volumes: sources }: AppRestorePoint,
  { application, from, action, store, restorePoints }: CopyRequest & {
    store: Store;
    restorePoints: Pick<RestorePoints, "currentVolumes">;
  },
): DataCopy {
  const mounting = (name: string): Mounting => ({
    name,
    releases: store.releases(name),
    directories: store.directories.get(name),
    projectFiles: projectFilesOf(name, store),
    volumes: restorePoints.currentVolumes(name).map(({ name }) => name),
  });
  const backedUp = sources.map(({ name }) => name);
  const { copied, left } = copiedMounts(mounting(from), { target: mounting(application), backedUp });
  if (copied.length === 0) {
    const reason =
      "they have no data in common; a service of the same name must mount a volume of its own, " +
      "or a directory that is backed up, at the same path in both";
    throw cannot(action, "precondition", reason);
  }
  const volumes = restorePoints.currentVolumes(application)
    .filter(({ name }) => copied.some(({ target }) => target.volume === name));
  const parts = copied.map(({ label, source, target }) =>
    create(CopiedPartSchema, {
      label,
      volumeId: volumes.find(({ name }) => name === target.volume)?.id,
      subpath: target.subpath,
      sourceId: sources.find(({ name }) => name === source.volume)?.id,
      sourceName: source.volume,
      sourceSubpath: source.subpath,
    })
  );
  return { application, from, action, parts, volumes, left };
}

function projectFilesOf(application: string, store: Store): string[] {
  const key = store.revisions.get(application, store.record(application)?.revision ?? "")?.project;
  const stored = key ? store.revisions.content(key) : undefined;
  return stored ? fromBinary(ProjectSchema, stored).files.map(({ path }) => path) : [];
}

export function copyPreview(copy: DataCopy, atMs: number): Preview {
  const { application, from, parts } = copy;
  const labels = parts.map(({ label }) => label).join(", ");
  return create(PreviewSchema, {
    atMs: BigInt(atMs),
    notes: [
      `${application} keeps its images, settings, secrets, mirrors and backups`,
      "services that use the copied data will be down while it is replaced",
    ],
    warnings: [
      `${labels} will have the data of ${from} as of ${new Date(atMs).toISOString()}. ` +
      `The present data of ${application} is kept in new volumes, which you can export`,
      ...parts.some(({ subpath }) => subpath !== "") ? [OTHER_FILES] : [],
      passwordNote(copy),
    ],
    questions: [{ text: `Replace the data of ${application}?`, field: "from" }],
  });
}

/** Returns what the user may have to do after a copy. */
export function copyAdvice(copy: DataCopy, store: Store): string[] {
  const { application, volumes } = copy;
  const completedIds = store.rollout(application)?.value.completedIds ?? [];
  const jobs = store.releases(application)
    .filter(({ replicaIds }) => replicaIds.some((id) => completedIds.includes(id)));
  const folders = store.directories.get(application).volumes
    .filter(({ volume }) => volumes.some(({ name }) => name === volume));
  return [
    passwordNote(copy),
    ...jobs.map(({ service: { name } }) =>
      `${name} has not run on this data. Run it with: ${commandLine`hypercore start ${application}/${name}`}`
    ),
    ...folders.map(({ path }) => `run "cd ." in each shell that is in ${path}, to see the copied files`),
  ];
}

function passwordNote({ application, from }: CopyRequest): string {
  return `a copied database keeps the users and passwords of ${from}. If those of ${application} differ, change them in its database`;
}
