// Turns the agent's responses into the outcomes of actions. Each function throws an Error with the reason if the
// action has failed, and an UnknownOutcome if the response does not say how the action ended.

import type {
  BackupAppResponse,
  RestoreAppResponse,
  RolloutEvent,
  RolloutOutcome,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { MoveEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { SpawnEvent } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { formatBytes } from "./format.ts";

/** Result of an action that succeeded. A result with warnings stays visible until the user dismisses it. */
export interface Outcome {
  text: string;
  warnings: readonly string[];
}

/** Adds a line to the displayed progress of an action. */
export type Report = (step: string) => void;

/** An action may have succeeded, failed, or stopped halfway. */
export class UnknownOutcome extends Error {
  constructor(reason = "The agent's response ended without a result") {
    super(`${reason}. Check the present state before you repeat the action.`);
  }
}

/** Reports each step of a rollout, and returns the rollout's outcome. */
export async function followRollout(
  events: AsyncIterable<RolloutEvent>,
  report: Report,
): Promise<RolloutOutcome> {
  let outcome: RolloutOutcome | undefined;
  for await (const { event } of events) {
    if (event.case === "outcome") outcome = event.value;
    if (event.case === "step") {
      const { service, slot, text } = event.value;
      report(`${service}${slot === 0 ? "" : ` ${slot}`}: ${text}`);
    }
  }
  if (outcome === undefined) throw new UnknownOutcome();
  if (outcome.problem !== "") throw new Error(`${outcome.problem}\n${outcome.logs}`.trim());
  return outcome;
}

/** The steps with which the move of a workload ends. */
const LAST_STEPS: readonly MoveEvent["step"][] = ["moved", "stopped", "failed"];

/**
 * Reports each step of a move or a drain, and returns once all workloads have moved. `titleOf` returns the
 * display name for a workload's id.
 */
export async function followMoves(
  events: AsyncIterable<MoveEvent>,
  { report, titleOf }: { report: Report; titleOf: (id: string) => string },
): Promise<void> {
  const latest = new Map<string, MoveEvent>();
  for await (const event of events) {
    const { id, step, node, detail } = event;
    latest.set(id, event);
    report([`${titleOf(id)}:`, step, node, detail].filter((word) => word !== "").join(" "));
  }
  const failed = [...latest.values()].filter(({ step }) => step === "failed");
  if (failed.length > 0) {
    const reasons = failed.map(({ id, detail }) => `Cannot move "${titleOf(id)}": ${detail}`);
    const outlook = "The drain continues while workloads are left. To end it, uncordon the node.";
    throw new Error([...reasons, ...failed[0].isStored ? [outlook] : []].join("\n"));
  }
  if (latest.values().some(({ step }) => !LAST_STEPS.includes(step))) throw new UnknownOutcome();
}

/** Reports each step of a workload's start, and returns the workload's id and node. */
export async function followSpawn(
  events: AsyncIterable<SpawnEvent>,
  report: Report,
): Promise<{ id: string; node: string }> {
  for await (const { event } of events) {
    if (event.case === "step") report(event.value);
    if (event.case === "pull") {
      const { status, bytes, totalBytes } = event.value;
      report(`${status} ${formatBytes(bytes)} of ${formatBytes(totalBytes)}`);
    }
    if (event.case === "result") return event.value;
  }
  throw new UnknownOutcome();
}

/** Returns the warnings about a backup. A backup that lacks data has failed. */
export function backupWarnings({ folders, warnings, unprotectedPaths }: BackupAppResponse): string[] {
  if (unprotectedPaths.length > 0) {
    const problem =
      `The restore point is stored, but it lacks the files in ${unprotectedPaths.join(", ")}. ` +
      'As root in the directory of the project, run "hypercore up" with --backup to include them, ' +
      "or with --exclude-folder to leave them out.";
    throw new Error([problem, ...warnings].join("\n"));
  }
  return [...warnings, ...folders.map((path) => `${path} is a bind mount, which backups do not include`)];
}

/** Returns what the user needs to know after a restore. A restore with problems has failed. */
export function restoreWarnings({ problems, advice, volumes, unchanged }: RestoreAppResponse): string[] {
  const warnings = [
    ...advice,
    ...volumes.flatMap(({ keptAs }) => keptAs ? `The replaced data is kept as ${keptAs}` : []),
    ...unchanged.map((name) => `${name} is not in this backup, and stays as it is`),
  ];
  if (problems.length === 0) return warnings;
  throw new Error(["The restore has ended with problems:", ...problems, ...warnings].join("\n"));
}
