import { resolve } from "node:path";
import { RootAccess } from "../../../agent/node/root_access.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../proto/gen/hypercore/v1/cover_pb.ts";
import { hasProc } from "../../../runtime/lib/processes.ts";
import { managedMounts } from "../../../runtime/volumes/mount_table.ts";
import { connectApi } from "../../client/mod.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import { enteredDirectory } from "../../compose/managed_directories.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";

/**
 * Releases the leftover mount of a managed directory whose volume will never be mounted here again, because
 * this node is no longer the home node or the volume was discarded. Deletes no data. Returns false for any
 * other path. Throws {@linkcode CommandError}.
 */
export async function releaseDeadPath(
  given: string,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<boolean> {
  const failing = hasProc() ? managedMounts().filter(({ live }) => !live) : [];
  const found = enteredDirectory(resolve(io.cwd(), given), failing);
  if (found?.rest !== "") return false;
  const { path, application } = found;
  const action = `Cannot release ${printable(path, Infinity)}`;
  const api = connectApi(options, io);
  const fail = api.failure(action);
  const { home, nodeId } = await api.client(AppService).getFolders({ application }).catch(fail);
  if (home?.nodeId === nodeId && home.folders.some(({ folder, holder }) => folder!.path === path && holder)) {
    return false;
  }
  if (!isRootOnNode({ options, io })) {
    throw new CommandError(`${action}: run this as root, without --api, --context and --token`);
  }
  await new RootAccess(options.dataDir, application).endManagedDirectory(path).catch(fail);
  await api.client(CoverService).settle({ application }).catch(fail);
  return true;
}
