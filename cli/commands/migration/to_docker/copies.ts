/**
 * The inputs of the copy steps in a migration back to Docker. The cleanup process can repeat these steps,
 * because they read no Compose file.
 */

import { Code, ConnectError } from "@connectrpc/connect";
import { type Destination, PlainCopy } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../../runtime/lib/errors.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { formatLines } from "../../../output/mod.ts";
import { whenUnused } from "../../volumes/when_unused.ts";
import type { ReturningProject } from "./returning_project.ts";
import { formOf } from "../../../../runtime/lib/error_tags.ts";

type Copying = Pick<ReturningProject, "known" | "root" | "api" | "io"> & {
  application: string;
  signal: AbortSignal;
};

/**
 * Prepares to copy each volume's data to its destination outside the cluster, and adds the resulting objects
 * to `held`. Skips destinations that already received their data, because Docker may have written to them
 * since.
 */
export async function openCopies(
  destinations: readonly Destination[],
  copying: Copying & { held: DisposableStack },
): Promise<PlainCopy[]> {
  const { application, known: { node }, root, api, io, held, signal } = copying;
  const { volumes } = await api.client(VolumeService).list({});
  const copies: PlainCopy[] = [];
  for (const destination of destinations) {
    const { volume: name } = destination;
    const isHere = volumes.some((each) => each.name === name && each.node === node);
    const remote = isHere
      ? undefined
      : await api.client(VolumeService).list({ name, sizes: true }, { signal, timeoutMs: 0 });
    const copy = held.use(
      await root.plainCopy({
        ...destination,
        remoteBytes: remote && Number(remote.volumes.at(0)?.sizeBytes ?? 0),
      }),
    );
    if (!isOutdated(copy, copying) || await copy.isPending()) copies.push(copy);
    else {
      await copy.discard();
      await io.err(
        formatLines([
          `note: ${destination.path} stays as it is, because an earlier run has already copied the data there; empty it to copy the data again`,
        ]),
      );
    }
  }
  // Have the agent remount the managed directories. The preparation above unmounts the volume from a managed
  // directory that is a copy destination, in order to reach the disk beneath it.
  await api.client(CoverService).settle({ application });
  return copies;
}

/**
 * Throws an `exhausted` error unless the disks have enough free space to copy all these volumes out of the
 * cluster.
 */
export async function requireSpace(
  copies: readonly PlainCopy[],
  { api, signal }: Pick<Copying, "api" | "signal">,
): Promise<void> {
  // Frees disk space by asking the node whether a volume of this size would fit, which makes it delete unused
  // images. Ignores a rejection, because the migration may also use the space that the node keeps in reserve.
  const reclaim = async (bytes: number) => {
    const volumes = [{ sizeBytes: BigInt(Math.ceil(bytes)), copies: 1 }];
    await api.client(VolumeService).checkRoom({ volumes }, { signal, timeoutMs: 0 }).catch((error) => {
      if (ConnectError.from(error).code !== Code.ResourceExhausted) throw error;
    });
  };
  await PlainCopy.requireSpace(copies, { reclaim, signal });
}

/**
 * Starts copying the volumes on this node to their destinations outside the cluster, while they may still be
 * in use.
 */
export async function beginCopies(copies: readonly PlainCopy[], { io, signal }: Copying): Promise<void> {
  for (const copy of copies.filter(isLocal)) await announce(copy, io).then(() => copy.begin(signal));
  for (const copy of copies.filter(isLocal)) await copy.catchUp(signal);
}

/** Copies the last changes of the volumes on this node. Call this once the application has stopped. */
export async function finishCopies(copies: readonly PlainCopy[], { signal }: Copying): Promise<void> {
  await allDone(copies.filter(isLocal).map((copy) => copy.finish(signal)));
}

/**
 * Copies the volumes that are on other nodes. An unmirrored volume can be exported only while no workload
 * uses it.
 */
export async function receiveCopies(copies: readonly PlainCopy[], copying: Copying): Promise<void> {
  for (const copy of copies.filter((each) => !isLocal(each))) {
    await announce(copy, copying.io);
    await copy.receive(archiveOf(copy.destination, copying), copying.signal);
  }
}

/**
 * Marks the cluster's volumes as outdated, moves the copied data from its temporary directories to the
 * destination paths, and releases the copies' resources.
 */
export async function installCopies(
  copies: readonly PlainCopy[],
  { application, root, api, io, held }: Copying & { held: DisposableStack },
): Promise<void> {
  const volumes = copies.map(({ destination }) => destination.volume);
  await api.client(AppService).markOutdated({ application, volumes });
  for (const copy of copies) {
    const kept = await copy.install();
    if (kept !== undefined) {
      await io.err(formatLines([`the former ${copy.destination.path} is kept at ${kept}`]));
    }
  }
  held.dispose();
  await root.putOldDirectoriesBack(); // No old directory is left to put back at this point. The call only withdraws root's consent to converting directories that were never converted to volumes.
  await api.client(CoverService).settle({ application });
}

/**
 * Removes the volumes of formerly managed directories. Otherwise a shell that is still inside one would keep
 * reading the outdated volume. Prints failures as warnings.
 */
export async function removeReleased(names: readonly string[], { api, io, signal }: Copying): Promise<void> {
  for (const name of names) {
    const remove = () => api.client(VolumeService).remove({ name }, { timeoutMs: 0 });
    await whenUnused(remove, { io, signal }).catch((error) =>
      io.err(
        formatLines([
          `warning: ${
            reasonOf(error)
          }; later, "${commandLine`hypercore volume remove ${name}`}" deletes that outdated copy`,
        ]),
      )
    );
  }
}

/**
 * Whether an earlier `down --to-docker` has already marked the volume as outdated, which it does once the
 * volume's data has been copied out of the cluster.
 */
export function isOutdated({ destination }: PlainCopy, { known }: Pick<ReturningProject, "known">): boolean {
  return Object.hasOwn(known.folders?.outdated ?? {}, destination.volume);
}

function isLocal({ destination }: PlainCopy): boolean {
  return destination.remoteBytes === undefined;
}

function announce({ destination }: PlainCopy, io: ReturningProject["io"]): Promise<void> {
  return io.err(formatLines([`copying the files for ${destination.path}`]));
}

/** Yields the archive of a volume. */
async function* archiveOf(
  { volume: name }: Destination,
  { api, io, signal }: Copying,
): AsyncGenerator<Uint8Array> {
  const begin = async () => {
    const parts = api.client(VolumeService).export({ name }, { signal, timeoutMs: 0 })
      [Symbol.asyncIterator]();
    return { parts, first: await parts.next() };
  };
  try {
    const { parts, first } = await whenUnused(begin, { io, signal });
    for (let part = first; !part.done; part = await parts.next()) yield part.value.data;
  } catch (cause) {
    // Throw a `RuntimeError`, because any other error class would be masked by tar's complaint about the
    // truncated archive.
    const failure = ConnectError.from(cause);
    const isWhole = formOf(failure) === "whole";
    throw new RuntimeError("failed", `${failure.rawMessage}; run this command again`, { isWhole, cause });
  }
}
