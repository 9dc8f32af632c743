import { type ProofPart, ProofService } from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { parseServiceName } from "../../../agent/spec/replica_name.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { formatTable, formatTime, printable } from "../../output/mod.ts";
import { writeExport } from "./export_file.ts";
import type { FileVerdict } from "./proof_file.ts";
import { usageJson, usageText } from "./usage.ts";

/** Options of a call whose time grows with the number of logs. The agent has a deadline for each log. */
const COLLECTING = { timeoutMs: 0 };

export interface ProofOptions extends ClientOptions {
  id?: string;
  json?: true;
}

/** Proof of a workload's resource use, reduced to the printed fields. */
interface ShownEntry {
  hash: string;
  body: Record<string, string | number>;
}

/** Runs `hypercore proof show ID`. Prints the newest proofs of a workload's resource use. */
export async function proofShow(
  given: string | undefined,
  options: ProofOptions & { last?: number },
  io: Io,
): Promise<void> {
  const id = requireId(given ?? options.id);
  const api = connectApi(options, io);
  const answer = await api.client(ProofService).show({ id, count: options.last ?? 1 })
    .catch(api.failure(`Cannot show the proofs of "${id}"`));
  const entries = answer.entries.map((line) => readEntry(line, id));
  if (options.json) {
    await io.out(
      `${JSON.stringify(options.last === undefined ? entries.at(-1) ?? null : entries, null, 2)}\n`,
    );
    return;
  }
  await io.out(formatTable(
    ["SEQ", "KIND", "AT", "GEN", "WALL", "CPU", "MEMORY", "PEAK", "READ", "WRITTEN", "EXIT", "HASH"],
    entries.map(({ hash, body }) => [
      String(body.seq ?? `${body.from_seq}-${body.to_seq}`),
      String(body.kind),
      new Date(Number(body.at_ms)).toISOString(),
      String(body.generation ?? ""),
      seconds(body.wall_ms, 1e3),
      seconds(body.cpu_us, 1e6),
      mebibytes(body.memory_bytes),
      mebibytes(body.memory_peak_bytes),
      mebibytes(body.io_read_bytes),
      mebibytes(body.io_write_bytes),
      String(body.exit_code ?? ""),
      hash.slice(0, 16),
    ]),
  ));
}

/**
 * Runs `hypercore proof verify`. Verifies the proofs of a workload's resource use. Given a file, verifies
 * that export instead, without an agent.
 */
export async function proofVerify(
  given: string | undefined,
  options: ProofOptions & { file?: string; publicKey?: string; nodeId?: string; hash?: string },
  io: Io,
): Promise<number> {
  if (options.hash !== undefined && !/^[0-9a-f]{64}$/.test(options.hash)) {
    throw new UsageError(`--hash: "${printable(options.hash)}" is not 64 hex digits`);
  }
  if (options.file !== undefined && (given ?? options.id) !== undefined) {
    throw new UsageError("give an id or --file, not both");
  }
  const file = given !== undefined && await isPath(given) ? given : options.file;
  if (file !== undefined) {
    const { verifyFile } = await import("./proof_file.ts");
    return await printVerdict(await verifyFile(file, options, io), options, io);
  }
  for (const [flag, value] of [["--public-key", options.publicKey], ["--node-id", options.nodeId]]) {
    if (value !== undefined) throw new UsageError(`${flag} requires --file`);
  }
  const id = requireId(given ?? options.id);
  const api = connectApi(options, io);
  const answer = await api.client(ProofService).verify({ id, proofHash: options.hash ?? "" }, COLLECTING)
    .catch(api.failure(`Cannot verify the proofs of "${id}"`));
  return await printVerdict({ verdict: answer }, options, io);
}

/** Reports whether an argument is a path. No workload's name has a dot or a slash, except `APP/SERVICE`. */
async function isPath(text: string): Promise<boolean> {
  if (parseServiceName(text) === undefined) return /[./]/.test(text);
  return await Deno.stat(text).then(({ isFile }) => isFile, () => false);
}

/** Runs `hypercore proof export ID`. Writes all proofs of a workload to standard output or a file. */
export async function proofExport(
  given: string | undefined,
  options: ProofOptions & { output?: string },
  io: Io,
): Promise<void> {
  const id = requireId(given ?? options.id);
  const api = connectApi(options, io);
  const { file } = await api.client(ProofService).export({ id }, COLLECTING)
    .catch(api.failure(`Cannot export the proofs of "${id}"`));
  if (options.output === undefined) await io.out(file);
  else await writeExport(file, { path: options.output, what: `the proofs of "${id}"` }, io);
}

/** Prints the result of a proof verification. Returns the exit code, which is 0 only for VALID. */
async function printVerdict(
  { verdict, usage, note }: FileVerdict,
  options: { json?: true },
  io: Io,
): Promise<number> {
  const { result, reason, workloadId, nodeId, badSeq, summary, parts } = verdict;
  if (options.json) {
    const shown = {
      result,
      ...(usage
        ? { exportedBy: usage.exportedBy, ...usageJson(usage.report) }
        : { workload: workloadId, node: nodeId }),
      ...(reason !== "" && { reason }),
      ...(badSeq > 0n && { badSeq: Number(badSeq) }),
      ...(verdict.verifiedBy !== "" && { verifiedBy: verdict.verifiedBy }),
      ...(summary && {
        proofs: Number(summary.count),
        dropped: Number(summary.dropped),
        lastHash: summary.lastHash,
        firstAt: formatTime(summary.firstAtMs),
        lastAt: formatTime(summary.lastAtMs),
        generation: Number(summary.generation),
        cpuUs: Number(summary.cpuUs),
        wallMs: Number(summary.wallMs),
        imageDigest: summary.imageDigest,
        hypervisorType: summary.hypervisorType,
        parts: parts.map((part) => ({
          workload: part.workloadId,
          name: part.name,
          node: part.nodeId,
          cpuUs: Number(part.summary?.cpuUs),
          wallMs: Number(part.summary?.wallMs),
        })),
      }),
    };
    await io.out(`${JSON.stringify(shown, null, 2)}\n`);
  } else {
    const where = badSeq > 0n ? ` at proof ${badSeq}` : "";
    const lines = [`${result}${where}${reason === "" ? "" : `: ${printable(reason)}`}`];
    if (nodeId !== "" && result !== "UNKNOWN" && parts.length <= 1) {
      lines.push(`workload  ${printable(workloadId)}`, `node      ${printable(nodeId)}`);
    }
    if (summary !== undefined) {
      lines.push(
        `proofs    ${summary.count}${
          summary.dropped > 0n ? `, and ${summary.dropped} summarized in a checkpoint` : ""
        }`,
        `time      ${seconds(Number(summary.wallMs), 1e3)}, up to generation ${summary.generation}`,
        `cpu       ${seconds(Number(summary.cpuUs), 1e6)}`,
        `image     ${summary.imageDigest}`,
        `runtime   ${summary.hypervisorType}`,
        `last hash ${summary.lastHash}`,
      );
    }
    await io.out(`${lines.join("\n")}\n`);
    if (parts.length > 1) await io.out(`\n${partsTable(parts)}`);
    if (usage !== undefined) {
      await io.out(`Exported by node ${usage.exportedBy}.\n${usageText(usage.report)}`);
    }
  }
  if (note !== undefined && (result === "VALID" || result === "INCOMPLETE")) {
    await io.err(`hypercore: ${note}\n`);
  }
  return result === "VALID" ? exitCode.ok : exitCode.failed;
}

function partsTable(parts: readonly ProofPart[]): string {
  return formatTable(
    ["WORKLOAD", "NAME", "NODE", "TIME", "CPU"],
    parts.map(({ workloadId, name, nodeId, summary }) => [
      workloadId,
      printable(name),
      nodeId,
      seconds(Number(summary?.wallMs), 1e3),
      seconds(Number(summary?.cpuUs), 1e6),
    ]),
  );
}

function readEntry(line: string, id: string): ShownEntry {
  try {
    const entry = JSON.parse(line);
    return { ...entry, hash: String(entry.hash), body: Object(entry.body) };
  } catch (error) {
    throw new CommandError(`Cannot show the proofs of "${id}": the log is damaged`, exitCode.failed, {
      cause: error,
    });
  }
}

function seconds(value: string | number | undefined, perSecond: number): string {
  return value === undefined ? "" : `${(Number(value) / perSecond).toFixed(3)}s`;
}

function mebibytes(value: string | number | undefined): string {
  return value === undefined ? "" : `${(Number(value) / 1_048_576).toFixed(1)}M`;
}
