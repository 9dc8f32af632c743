/**
 * A workload has one proof log on each node where it ran. These functions treat the logs of one or several
 * workloads as a whole: they find the runs that are missing, and add up the rest.
 */

import { create } from "@bufbuild/protobuf";
import {
  type VerifyProofResponse,
  VerifyProofResponseSchema,
} from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import type { Span } from "./body.ts";
import { peekLine } from "./entry.ts";
import { originOf } from "./log.ts";
import { summaryMessage, verdictMessage } from "./proof_service.ts";
import { tallyOf } from "./tally.ts";
import type { ProofVerdict } from "./verifier.ts";

/** The proofs that one node has of one workload. */
export interface NodeLog {
  workloadId: string;
  nodeId: string;
  lines: readonly string[];
}

/**
 * Describes the runs of one workload that none of its logs accounts for. Each start raises the
 * generation by one, on whichever node. `newest` is the highest generation that is known to have run.
 */
export function missingRuns(logs: readonly Pick<NodeLog, "lines">[], newest = 0): string[] {
  const tallies = logs.map(({ lines }) => tallyOf(lines.flatMap((line) => peekLine(line) ?? [])));
  const missing = tallies.flatMap(({ lost }) => lost)
    .map((span) => `a checkpoint of an earlier release has replaced the proofs of ${spanText(...span)}`);
  const covered: Span[] = tallies.flatMap(({ stays }) => stays).sort(([a], [b]) => a - b);
  let next = 1;
  for (const [from, to] of [...covered, [newest + 1, 0]]) {
    if (from > next) missing.push(`the proofs of ${spanText(next, from - 1)} are missing`);
    next = Math.max(next, to + 1);
  }
  return missing;
}

function spanText(from: number, to: number): string {
  return from === to ? `run ${from}` : `runs ${from} to ${to}`;
}

/**
 * Combines the verdicts on single logs. The result is VALID only if each log is valid and nothing is
 * `missing`. With `wantedHash`, one of the logs must contain a proof with that hash.
 */
export function combinedVerdict(
  logs: readonly (NodeLog & { verdict: ProofVerdict })[],
  { missing, wantedHash }: { missing: readonly string[]; wantedHash?: string },
): VerifyProofResponse {
  const failed = logs.find(({ verdict }) => verdict.result === "INVALID") ??
    logs.find(({ verdict }) => verdict.result === "UNKNOWN");
  if (failed !== undefined) {
    const { workloadId, nodeId, verdict } = failed;
    return create(VerifyProofResponseSchema, verdictMessage(verdict, { workloadId, nodeId, verifiedBy: "" }));
  }
  const valid = logs.flatMap((log) => log.verdict.result === "VALID" ? { ...log, ...log.verdict } : [])
    .sort((a, b) => a.summary.last.started_at_ms - b.summary.last.started_at_ms);
  const unknown = (reason: string) =>
    create(VerifyProofResponseSchema, { result: "UNKNOWN", reason: [reason, ...missing].join("; ") });
  const newest = valid.at(-1);
  if (newest === undefined) return unknown("there are no proofs");
  const isWanted = (line: string) => peekLine(line)?.hash === wantedHash;
  if (wantedHash !== undefined && !valid.some(({ lines }) => lines.some(isWanted))) {
    return unknown("no proof that is kept has this hash");
  }
  const sum = (field: "count" | "dropped" | "cpuUs" | "wallMs") =>
    valid.reduce((total, { summary }) => total + summary[field], 0);
  const [first] = valid.map(({ summary }) => summary.first).sort((a, b) => a.at_ms - b.at_ms);
  const totals = { count: sum("count"), dropped: sum("dropped"), cpuUs: sum("cpuUs"), wallMs: sum("wallMs") };
  return create(VerifyProofResponseSchema, {
    workloadId: newest.workloadId,
    nodeId: newest.nodeId,
    result: missing.length === 0 ? "VALID" : "INCOMPLETE",
    reason: missing.join("; "),
    summary: summaryMessage({ ...newest.summary, first, ...totals }),
    parts: valid.map(({ workloadId, nodeId, lines, summary }) => {
      return { workloadId, nodeId, name: originOf(workloadId, lines).name, summary: summaryMessage(summary) };
    }),
  });
}
