import { ConnectError } from "@connectrpc/connect";
import { type VolumeOperation, VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { type OperationKind, operationText } from "../../runtime/lib/wording/progress_text.ts";
import type { Io } from "../io.ts";
import { PIPE_MS, TERMINAL_MS } from "../output/elapsed_time.ts";
import { formatLines } from "../output/mod.ts";
import type { Api } from "./mod.ts";

/** Maximum number of operations in a progress report. An extra line counts the rest. */
const MAX_SHOWN = 10;

/**
 * The kinds of volume operations whose progress is shown during a move. The next two constants list those for
 * a backup and for a restore.
 */
export const MOVING: readonly OperationKind[] = ["move", "catch-up", "comparison", "backup-copy"];
export const BACKING_UP: readonly OperationKind[] = ["backup", "backup-copy"];
export const RESTORING: readonly OperationKind[] = ["restore", "conversion", "catch-up", "comparison"];

/** A filter for volume operations. An operation must match all given fields. */
export interface Selection {
  kinds?: readonly OperationKind[];
  volume?: string;
  /**
   * Selects only the operations on this application's volumes. With a list, selects those of any application
   * in the list.
   */
  application?: string | readonly string[];
}

/**
 * Shows the progress of volume operations on standard error until disposed. Updates the lines in place on a
 * terminal, and appends new lines otherwise.
 */
export function showProgress(
  api: Pick<Api, "client">,
  { io, ...selection }: Selection & { io: Pick<Io, "err" | "status" | "isQuiet"> },
): AsyncDisposable {
  const ended = new AbortController();
  const { signal } = ended;
  const report = async () => {
    for (;;) {
      await sleep(io.status ? TERMINAL_MS : PIPE_MS, signal);
      const lines = operationLines(await readOperations(api, { ...selection, signal }));
      const more = lines.splice(MAX_SHOWN).length;
      const text = formatLines(more > 0 ? [...lines, `… and ${more} more`] : lines);
      if (io.status) await io.status(text);
      else if (text !== "" && !io.isQuiet) await io.err(text);
    }
  };
  const failure = report().catch((error) => signal.aborted ? undefined : error);
  return {
    async [Symbol.asyncDispose]() {
      ended.abort();
      const error = await failure;
      await io.status?.("");
      if (error !== undefined) throw error;
    },
  };
}

/**
 * Returns the running volume operations of all nodes. Returns none if the call fails, because the command's
 * main call reports such problems.
 */
export async function readOperations(
  api: Pick<Api, "client">,
  { signal, ...selection }: Selection & { signal?: AbortSignal },
): Promise<VolumeOperation[]> {
  try {
    const { operations } = await api.client(VolumeService).listOperations({}, { signal });
    return operations.filter((each) => isSelected(each, selection));
  } catch (error) {
    if (!(error instanceof ConnectError)) throw error;
    return [];
  }
}

/** Returns a line for each operation, ordered by volume. */
export function operationLines(operations: readonly VolumeOperation[]): string[] {
  return operations.map((each) => `${each.volume}: ${operationText(each)}`).sort();
}

function isSelected({ kind, volume, workload }: VolumeOperation, wanted: Selection): boolean {
  const { kinds, application } = wanted;
  if (kinds?.every((each) => each !== kind) || volume !== (wanted.volume ?? volume)) return false;
  if (application === undefined) return true;
  // Find the volume's application from the workload's name if possible. The volume's name is less reliable,
  // because another application can choose a name with the same prefix.
  const [owner] = workload.includes("/") ? workload.split("/") : volume.split(/[._]/);
  return [application].flat().includes(owner);
}
