import { posix } from "node:path";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import type { Application, Plan } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { VolumeSeed } from "../../../compose/types.ts";
import { pack } from "../../../local_tar.ts";
import { printable } from "../../../output/mod.ts";
import { importVolume } from "../../volumes/volume.ts";
import { sourceOf } from "./local_folder.ts";

import type { Api } from "../../../client/mod.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";

export interface FolderOptions {
  api: Api;
  interrupt: Interrupt;
  io: Pick<Io, "err">;
  isDryRun?: boolean;
}

/**
 * Creates the volumes of folders. A new one is created on the node with another volume of its group. If there is none, it is
 * created on the node that the dry run has planned for it.
 */
export async function sendFolders(
  seeds: readonly VolumeSeed[],
  options: FolderOptions & Pick<Plan, "volumeNodes"> & { application: Application },
): Promise<void> {
  const { api, application, interrupt, volumeNodes } = options;
  const { volumes } = await api.client(VolumeService).list({}, { signal: interrupt.signal }).catch(
    api.failure("Cannot list the volumes"),
  );
  // A deleted volume whose backups remain is listed without a node.
  const nodes = new Map(volumes.filter(({ node }) => node !== "").map(({ name, node }) => [name, node]));
  const templates = application.services.map(({ template }) => template!);
  const unsent = seeds.filter(({ isCopied }) => !isCopied);
  for (const [volume, parts] of Map.groupBy(unsent, ({ volume }) => volume)) {
    if (!nodes.has(volume) && !options.isDryRun) {
      const group = groupWith([volume], templates, requestedVolumes);
      const node = group.volumes.map((name) => nodes.get(name)).find((node) => node !== undefined) ??
        volumeNodes[volume];
      nodes.set(volume, await createVolume(parts, { ...options, node }));
    }
  }
}

/** Creates a volume with all its parts at once. Returns the name of its node. */
async function createVolume(
  seeds: readonly VolumeSeed[],
  options: FolderOptions & { node?: string },
): Promise<string> {
  const [{ volume }] = seeds;
  const { signal } = options.interrupt;
  await options.io.err(
    `creating volume ${volume} from ${seeds.map((seed) => printable(sourceOf(seed))).join(", ")}\n`,
  );
  async function* archives() {
    for (const seed of seeds) {
      const name = posix.join(seed.subpath, seed.file ?? ".");
      yield* pack(sourceOf(seed), { name, isDirectory: seed.file === undefined, keepsOwners: true, signal });
    }
  }
  return await importVolume({ name: volume, node: options.node, archive: archives() }, options);
}
