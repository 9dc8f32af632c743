import { ignoreMissing } from "../../../runtime/lib/files.ts";
import type { CanonicalValue } from "../../../runtime/lib/json.ts";
import { poolOfMember } from "../../spec/pool_members.ts";
import { peekLine, type ProofEntry } from "../proof/entry.ts";
import { readLines } from "../proof/log.ts";
import type { Reading } from "./ledger.ts";

/** Number of bytes that are first read from the end of a proof log. */
const TAIL_BYTES = 16 << 10;

/** How far a proof log has been read. */
export interface LogCursor {
  /** The name for which the workload's usage is counted. */
  name: string;
  /** Which owner of the name the workload has. Absent in the state of release 0.6.0. */
  ownedSinceMs?: number;
  /** Size of the log when it was read, in bytes. */
  bytes: number;
  /** The newest proof that was read. */
  reading?: Reading;
  /** The time for which that proof was counted. It differs from `at_ms` if the clock was wrong. */
  placedMs?: number;
}

/**
 * Returns the name for which a workload's usage is counted: its application, its schedule, its pool, its own name,
 * or its id. `spec` is the request as a proof log stores it.
 */
export function usageName(id: string, spec: Readonly<Record<string, CanonicalValue>> = {}): string {
  const name = typeof spec.name === "string" ? spec.name : "";
  // The name of a scheduled run is that of its schedule, followed by the time.
  if (typeof spec.schedule === "string") return name.replace(/-\d+$/, "") || spec.schedule;
  return poolOfMember(name) ?? (name.split("/")[0] || id);
}

/**
 * Returns the proofs of a log that follow a cursor, and the next cursor. Returns undefined if the log does not
 * exist. Without `name`, the name is taken from the log's first proof. If the readings begin with a sandbox's first
 * proof, `unbilled` is its first measured one, which has what the sandbox used before its claim.
 */
export async function readNewProofs(
  path: string,
  { cursor, id, name }: { cursor: LogCursor | undefined; id: string; name: string | undefined },
): Promise<{ readings: Reading[]; unbilled?: Reading; cursor: LogCursor } | undefined> {
  const bytes = (await Deno.stat(path).catch(ignoreMissing))?.size;
  if (bytes === undefined) return undefined;
  if (bytes === cursor?.bytes) return { readings: [], cursor };
  const last = cursor?.reading;
  const isNew = ({ body }: ProofEntry) =>
    last === undefined || (body.at_ms - last.at_ms || body.seq - last.seq) > 0;
  let proofs = last === undefined ? [] : await readProofs(path, Math.max(0, bytes - TAIL_BYTES));
  if (proofs.every(isNew)) proofs = await readProofs(path, 0);
  const readings = proofs.filter(isNew).map(readingOf);
  const owner = last === undefined ? name ?? usageName(id, proofs[0]?.spec) : cursor!.name;
  const isNewSandbox = last === undefined && poolOfMember(String(proofs[0]?.spec?.name)) !== undefined;
  const unbilled = isNewSandbox
    ? readings.find(({ measured }) => measured !== "none") ?? readings[0]
    : undefined;
  return { readings, unbilled, cursor: { name: owner, bytes, reading: readings.at(-1) ?? last } };
}

/** Leaves out checkpoints, damaged lines and a line that begins before `fromByte`. */
async function readProofs(path: string, fromByte: number): Promise<ProofEntry[]> {
  return (await readLines(path, fromByte)).map(peekLine)
    .filter((entry): entry is ProofEntry => entry !== undefined && entry.body.kind !== "checkpoint");
}

function readingOf({ body }: ProofEntry): Reading {
  const { generation, started_at_ms, seq, at_ms, wall_ms, cpu_us, memory_bytes, measured } = body;
  const limits = { milli_cpus: body.milli_cpus, memory_limit_bytes: body.memory_limit_bytes };
  return { generation, started_at_ms, seq, at_ms, wall_ms, cpu_us, memory_bytes, measured, ...limits };
}
