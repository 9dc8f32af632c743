import { copiesFor, DEFAULT_MIN_COPIES, hasSpare } from "../../../agent/storage/volumes/core/spare.ts";
import { MirrorService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { showProgress } from "../../client/operations.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatLines, printable } from "../../output/mod.ts";
import { findVolume } from "./paths.ts";

type Options = ClientOptions & { copies?: number; minCopies?: number; json?: true };

/**
 * Runs `hypercore volume set NAME`. Waits until the copies are in sync. Prints the names of all changed
 * volumes, which include the volumes that are used together with this one.
 */
export async function volumeSet(
  given: string,
  options: Options & { size?: bigint; snapshots?: boolean },
  io: Io,
): Promise<void> {
  const name = await findVolume(given, { options, io });
  const { copies, minCopies, size: sizeBytes, snapshots } = options;
  if ((copies ?? minCopies ?? sizeBytes ?? snapshots) === undefined) {
    throw new UsageError("set what? Give --copies, --min-copies, --snapshots or --size");
  }
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  // Show the progress of all volumes, not just this one. The new settings also apply to the volumes that are
  // used together with it, and their resyncs run one after another.
  await using _progress = showProgress(api, { io, kinds: ["conversion", "catch-up"] });
  const request = { name, copies, minCopies, sizeBytes, snapshots };
  const { names } = await api.client(MirrorService).set(request, interrupt.callOptions)
    .catch(api.failure(`Cannot change volume "${printable(name)}"`, interrupt));
  await io.out(options.json ? `${JSON.stringify({ names })}\n` : formatLines(names));
  await printDone(
    `Applied the settings to the volume "${name}"${
      names.length > 1 ? " and the other volumes of its group" : ""
    }.`,
    io,
    options,
  );
}

/** Runs `hypercore volume compare NAME`. Fails if a copy differs. */
export async function volumeCompare(given: string, options: Options, io: Io): Promise<number> {
  const name = await findVolume(given, { options, io });
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, volume: name });
  const { differingBlocks } = await api.client(MirrorService).compare({ name }, interrupt.callOptions)
    .catch(api.failure(`Cannot compare volume "${printable(name)}"`, interrupt));
  const lines = Object.entries(differingBlocks).map(([node, count]) =>
    `the copy on ${node} ${count === 0 ? "is equal" : `differs in ${count} blocks`}`
  );
  await io.out(options.json ? `${JSON.stringify({ name, differingBlocks })}\n` : formatLines(lines));
  return Object.values(differingBlocks).some((count) => count > 0) ? exitCode.failed : exitCode.ok;
}

/** Runs `hypercore volume default`. Prints the number of copies of new volumes, after setting it if one is given. */
export async function volumeDefault(options: Options, io: Io): Promise<void> {
  if (options.copies === undefined && options.minCopies !== undefined) {
    throw new UsageError("--min-copies needs --copies, for example --copies 2 --min-copies 1");
  }
  const api = connectApi(options, io);
  const client = api.client(MirrorService);
  const { copies, minCopies } = options.copies === undefined
    ? await client.getDefault({}).catch(api.failure("Cannot read the default number of copies"))
    : await client.setDefault({ copies: options.copies, minCopies: options.minCopies }).catch(
      api.failure("Cannot set the default number of copies"),
    );
  const spare = hasSpare(copiesFor({ copies, minCopies })) ? " and a spare" : "";
  const minimum = copies > 1 ? `, writes need ${minCopies || DEFAULT_MIN_COPIES}` : "";
  const json = JSON.stringify({ copies, minCopies: minCopies || undefined });
  await io.out(`${options.json ? json : `copies of new volumes: ${copies}${spare}${minimum}`}\n`);
}
