/** The steps of the way back that its guard can repeat. They read no Compose file, and throw an Error with a reason. */

import { Code, ConnectError } from "@connectrpc/connect";
import { type Destination, PlainCopy } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../../runtime/lib/errors.ts";
import { formatLines } from "../../../output/mod.ts";
import { whenUnused } from "../../volumes/when_unused.ts";
import type { Leaving } from "./leaving.ts";

type Copying = Pick<Leaving, "known" | "root" | "api" | "io"> & { application: string; signal: AbortSignal };

/** Returns the copies that are still to be installed, and adds them to `held`. Docker may have written to the others since. */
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
  // The copy for a mount point has taken its cover off, to reach the disk below.
  await api.client(CoverService).settle({ application });
  return copies;
}

/** Throws `exhausted` unless the disks have room for all these copies. */
export async function requireRoom(
  copies: readonly PlainCopy[],
  { api, signal }: Pick<Copying, "api" | "signal">,
): Promise<void> {
  // The node deletes unused images for a planned volume. Its refusal does not count, because a copy may take its reserve.
  const reclaim = async (bytes: number) => {
    const volumes = [{ sizeBytes: BigInt(Math.ceil(bytes)), copies: 1 }];
    await api.client(VolumeService).checkRoom({ volumes }, { signal, timeoutMs: 0 }).catch((error) => {
      if (ConnectError.from(error).code !== Code.ResourceExhausted) throw error;
    });
  };
  await PlainCopy.requireRoom(copies, { reclaim, signal });
}

/** Copies the volumes of this node, which may be in use. */
export async function beginCopies(copies: readonly PlainCopy[], { io, signal }: Copying): Promise<void> {
  for (const copy of copies.filter(isLocal)) await announce(copy, io).then(() => copy.begin(signal));
  for (const copy of copies.filter(isLocal)) await copy.catchUp(signal);
}

/** Copies their last changes, once the application has stopped. */
export async function finishCopies(copies: readonly PlainCopy[], { signal }: Copying): Promise<void> {
  await allDone(copies.filter(isLocal).map((copy) => copy.finish(signal)));
}

/** Copies the volumes of other nodes. A plain volume is exported only if no workload has it. */
export async function receiveCopies(copies: readonly PlainCopy[], copying: Copying): Promise<void> {
  for (const copy of copies.filter((each) => !isLocal(each))) {
    await announce(copy, copying.io);
    await copy.receive(archiveOf(copy.destination, copying), copying.signal);
  }
}

/** Tells the cluster that its volumes are outdated, puts the copies at their paths, and closes them. */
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
  await root.putOriginalsBack(); // only the consents that no deployment has used are left
  await api.client(CoverService).settle({ application });
}

/** Removes the volumes of folders that are plain again, which a shell that is still in one would go on reading. Reports what fails. */
export async function removeReleased(names: readonly string[], { api, io, signal }: Copying): Promise<void> {
  for (const name of names) {
    const remove = () => api.client(VolumeService).remove({ name }, { timeoutMs: 0 });
    await whenUnused(remove, { io, signal }).catch((error) =>
      io.err(
        formatLines([
          `warning: ${reasonOf(error)}; later, "hypercore volume remove ${name}" deletes that outdated copy`,
        ]),
      )
    );
  }
}

/** Reports whether an earlier run has given up the volume of a copy. */
export function isOutdated({ destination }: PlainCopy, { known }: Pick<Leaving, "known">): boolean {
  return Object.hasOwn(known.folders?.outdated ?? {}, destination.volume);
}

function isLocal({ destination }: PlainCopy): boolean {
  return destination.remoteBytes === undefined;
}

function announce({ destination }: PlainCopy, io: Leaving["io"]): Promise<void> {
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
    // For any other class of error, tar's complaint about the incomplete archive would be reported instead.
    const reason = `${ConnectError.from(cause).rawMessage}; run this command again`;
    throw new RuntimeError("failed", reason, { cause });
  }
}
