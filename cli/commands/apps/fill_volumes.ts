import { join } from "node:path";
import { groupWith } from "../../../agent/volumes/service_groups.ts";
import { requestedVolumes } from "../../../agent/spec/mounts.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS } from "../../client/mod.ts";
import { importVolume } from "../volumes/archive.ts";
import type { VolumeSeed } from "../../compose/types.ts";
import { pack } from "../../local_tar.ts";
import type { Io } from "../../io.ts";
import type { Interrupt } from "../../interrupt.ts";
import { printable } from "../../output/printable.ts";

/** Maximum number of local files whose time of change is compared with that of their volume. */
const MAX_CHECKED = 10_000;
/**
 * Fields of a spawn request that determine which nodes can run it. Without the others, such as ports, it is valid while an earlier
 * revision of the application runs.
 */
const PLACEMENT_FIELDS = [
  "imageRef",
  "memory",
  "memoryReservationBytes",
  "cores",
  "milliCpus",
  "exceedsDefaults",
  "devices",
  "runtime",
  "constraints",
  "labels",
] as const;

/** Options of {@linkcode fillVolumes}. */
export interface FillOptions {
  api: Api;
  application: Application;
  interrupt: Interrupt;
  io: Io;
}

/**
 * Creates the volumes that are initialized from local folders, unless they exist. Each volume is created on the node with another
 * volume of its group. If there is none, it is created on a node that suits the group or, failing that, the first service that mounts it.
 */
export async function fillVolumes(
  seeds: readonly VolumeSeed[],
  { api, application, interrupt, io }: FillOptions,
): Promise<void> {
  const { signal } = interrupt;
  const listed = await api.client(VolumeService).list({}, { signal, timeoutMs: CALL_TIMEOUT_MS }).catch(
    (error) => {
      throw apiError("Cannot list the volumes", api, error);
    },
  );
  // A deleted volume whose backups remain is listed without a node.
  const volumes = listed.volumes.filter(({ node }) => node !== "");
  const nodes = new Map(volumes.map(({ name, node }) => [name, node]));
  for (const { volume, folder, services } of seeds) {
    const existing = volumes.find(({ name }) => name === volume);
    if (existing !== undefined) {
      if (hasNewerFile(folder, Number(existing.createdAtMs))) {
        await io.err(
          `note: ${
            printable(folder)
          } has files that are newer than the volume ${volume}, which keeps its own; ` +
            "`hypercore cp` copies files into a service\n",
        );
      }
      continue;
    }
    await io.err(`creating volume ${volume} from ${printable(folder)}\n`);
    const first = application.services.find(({ name }) => services.includes(name))!.template!;
    const group = groupWith(
      [volume],
      application.services.map(({ template }) => template!),
      requestedVolumes,
    );
    const wanted = group.volumes.map((name) => nodes.get(name)).find((node) => node !== undefined) ??
      (group.members.length > 1
        ? await nodeFor(withNeedsOf(first, group.members), { api, signal })
        : undefined) ??
      await nodeFor(first, { api, signal });
    const archive = pack(folder, { name: ".", isDirectory: true, keepsOwners: true, signal });
    nodes.set(volume, await importVolume({ name: volume, node: wanted, archive }, { api, interrupt }));
  }
}

/** Reports whether a folder has a file that was changed after `sinceMs`. Checks up to {@linkcode MAX_CHECKED} files. */
function hasNewerFile(folder: string, sinceMs: number): boolean {
  let left = MAX_CHECKED;
  const visit = (path: string): boolean =>
    Deno.readDirSync(path).some(({ name, isDirectory }) => {
      if (left-- <= 0) return false;
      const entry = join(path, name);
      return isDirectory ? visit(entry) : (Deno.lstatSync(entry).mtime?.getTime() ?? 0) > sinceMs;
    });
  try {
    return visit(folder);
  } catch {
    return false; // another user's folder, or one in which a program deletes files
  }
}

/** Returns a request that has the constraints and the folders of all services of a group. */
function withNeedsOf(template: VmSpawnRequest, members: readonly VmSpawnRequest[]): VmSpawnRequest {
  return {
    ...template,
    constraints: [...new Set(members.flatMap(({ constraints }) => constraints))],
    mounts: members.flatMap(({ mounts }) => mounts).map((mount, i) => ({ ...mount, target: `/mnt/${i}` })),
  };
}

/** Returns the name of a node that meets a service's constraints. Returns undefined if none has offered to run the service. */
async function nodeFor(
  template: VmSpawnRequest,
  { api, signal }: { api: Api; signal: AbortSignal },
): Promise<string | undefined> {
  const needs = Object.fromEntries(PLACEMENT_FIELDS.map((field) => [field, template[field]]));
  // A node can lack or forbid a bind-mounted folder. The volumes do not exist yet.
  const mounts = template.mounts.filter(({ type }) => type === "bind");
  try {
    const events = api.client(WorkloadService).spawn({ ...needs, mounts, dryRun: true }, {
      signal,
      timeoutMs: CALL_TIMEOUT_MS,
    });
    for await (const { event } of events) if (event.case === "result") return event.value.node;
  } catch {
    signal.throwIfAborted(); // the rollout reports why no node accepts the service
  }
}
