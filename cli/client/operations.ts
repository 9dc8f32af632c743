import { ConnectError } from "@connectrpc/connect";
import { type VolumeOperation, VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { type OperationKind, operationText } from "../../runtime/lib/wording/progress_text.ts";
import type { Io } from "../io.ts";
import { formatLines } from "../output/mod.ts";
import type { Api } from "./mod.ts";

/** Interval of the reports on a terminal, and elsewhere, milliseconds. A command that ends sooner prints none. */
const [TERMINAL_MS, PIPE_MS] = [1_000, 10_000];
/** Maximum number of operations in a report. A further line counts the others. */
const MAX_SHOWN = 10;

/** The operations for which a move, a backup and a restore may wait. */
export const MOVING: readonly OperationKind[] = ["move", "catch-up", "backup-copy"];
export const BACKING_UP: readonly OperationKind[] = ["backup", "backup-copy"];
export const RESTORING: readonly OperationKind[] = ["restore", "conversion", "catch-up"];

/** Conditions that an operation must all meet. */
export interface Selection {
  kinds?: readonly OperationKind[];
  volume?: string;
  /** Several if it may belong to any of them. */
  application?: string | readonly string[];
}

/** Until disposal, shows the progress of operations on standard error: in place on a terminal, and as further lines elsewhere. */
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

/** Returns the running operations of all nodes. Returns none if the call fails: the command's own call reports such trouble. */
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
  // Another application can give its volume a name that begins like one of these.
  const [owner] = workload.includes("/") ? workload.split("/") : volume.split(/[._]/);
  return [application].flat().includes(owner);
}
