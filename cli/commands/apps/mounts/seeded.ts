/** Seeds a volume once with the contents of a writable project path. */

import { basename, dirname } from "node:path";
import { create } from "@bufbuild/protobuf";
import { flagsFor, mountName } from "../../../../agent/spec/home/mount_sources.ts";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import type { Application, Plan } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import type { Api } from "../../../client/mod.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { openPath } from "../../../../runtime/trees/resolved_paths.ts";
import { CommandError } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { pack } from "../../../file_transfer/pack.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { digestOfFiles } from "../../../../agent/apps/stored_copies/path_contents.ts";
import { type VolumeOrigin, VolumeOriginSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";

/** A project directory or large file, and the volume that is seeded from it. */
export interface SeededPath {
  readonly volume: string;
  /** Absolute source path, without symbolic links. */
  readonly path: string;
  /** The source path relative to the project directory, such as `./data`. */
  readonly label: string;
  /** One of the mounts that use this path, for messages. */
  readonly mount: { readonly service: string; readonly target: string };
}

/**
 * Returns the host paths whose files must still be copied into their volumes (seeded). Throws {@linkcode
 * CommandError} if a path's files have changed since they were copied, because a deploy could only ignore the
 * change or overwrite the service's data. A path without any files, as in a fresh Git clone, does not count as
 * changed.
 */
export async function planSeeding(
  paths: readonly SeededPath[],
  { project, known, api, action }: Pick<Deployment, "project" | "known" | "api" | "action">,
): Promise<SeededPath[]> {
  if (paths.length === 0) return [];
  const nodes = await nodesOfVolumes(api);
  const unseeded: SeededPath[] = [];
  const changed: SeededPath[] = [];
  for (const each of new Map(paths.map((each) => [each.volume, each])).values()) {
    const origin = known.folders?.origins.find(({ volume }) => volume === each.volume);
    if (origin?.isIncomplete || !nodes.has(each.volume)) unseeded.push(each);
    else {
      const advice = `; ${flagsFor([each.mount], "keep")} keeps using its volume`;
      if (!["", origin?.digest].includes(await digestOf(each, advice))) changed.push(each);
    }
  }
  if (changed.length === 0) return unseeded;
  const [{ mount, volume }] = changed;
  throw new CommandError(printable(
    `${action}: the files in ${
      changed.map(({ label }) => label).join(", ")
    } have changed, but the files of a writable mount are copied into its volume only on the first deploy. ` +
      `Add ${flagsFor(changed.map(({ mount }) => mount), "keep")} to keep using the volume as it is; ` +
      `"${commandLine`hypercore cp FILE ${project.application.name}/${
        mountName(mount)
      }`}" copies files into it. ` +
      "If no service writes there, add :ro, and each deploy replaces the files. " +
      `After "down", "${commandLine`hypercore volume remove ${volume}`}" deletes what services have written, and the next deploy copies the files again`,
    Infinity,
  ));
}

/**
 * Returns an entry for `MountSources.copies` which says that a volume's initial files were copied from this
 * path in the project directory.
 */
export function originOf({ volume, label }: SeededPath): VolumeOrigin {
  return create(VolumeOriginSchema, { volume, kind: "project", path: label });
}

/**
 * Creates volumes, and copies the project's files into them. Each volume is created on the node that already
 * has a volume which is used together with it, or else on the planned node. Adds the digests of the files to
 * the application's `sources.copies`. Throws {@linkcode CommandError}.
 */
export async function seedPaths(
  paths: readonly SeededPath[],
  options: Pick<Deployment, "api" | "io"> & Pick<Plan, "volumeNodes"> & {
    application: Application;
    interrupt: Interrupt;
  },
): Promise<void> {
  const { application, volumeNodes, api, interrupt: { signal }, io } = options;
  if (paths.length === 0) return;
  const { importVolume } = await import("../../volumes/import.ts");
  const nodes = await nodesOfVolumes(api);
  const templates = application.services.map(({ template }) => template);
  for (const each of paths) {
    const { volume, path, label } = each;
    await io.err(formatLines([`creating volume ${volume} from ${label}`]));
    application.sources!.copies.find((copy) => copy.volume === volume)!.digest = await digestOf(each);
    const { volumes } = groupWith([volume], templates, requestedVolumes);
    const node = volumes.map((name) => nodes.get(name)).find(Boolean) ?? volumeNodes[volume];
    using opened = openPath({ realPath: path });
    const { isDirectory } = opened.stat;
    using parent = openPath({ realPath: dirname(path) });
    const selected = isDirectory ? { name: "." } : { entry: basename(path), name: basename(label) };
    const archive = pack(isDirectory ? opened : parent, { ...selected, keepsOwners: true, signal });
    nodes.set(volume, await importVolume({ name: volume, node, archive }, options));
  }
}

async function nodesOfVolumes(api: Api): Promise<Map<string, string>> {
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure("Cannot list the volumes"));
  // A deleted volume whose backups remain is listed without a node.
  return new Map(volumes.filter(({ node }) => node !== "").map(({ name, node }) => [name, node]));
}

function digestOf({ path, label }: SeededPath, advice = ""): Promise<string> {
  return digestOfFiles(path).catch((cause) => {
    throw new CommandError(
      printable(`Cannot read "${label}": ${fileProblem(cause)}${advice}`, Infinity),
      undefined,
      { cause },
    );
  });
}
