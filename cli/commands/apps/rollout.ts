import type { Plan, RolloutEvent, RolloutOutcome } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Api, apiError } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/printable.ts";
import { changesJson, type PlannedReach, planText } from "./plan_text.ts";
import { RolloutView } from "./rollout_view.ts";
import { volumesJson, volumesText } from "../../output/volume_outcomes.ts";

/** Maximum length of a printed problem or log line. */
const MAX_LINE_LENGTH = 2_000;

/** API call that changes an application, and the options for printing its progress. */
export interface Rollout {
  api: Api;
  application: string;
  /** Prefix of error messages, such as `Cannot deploy "shop"`. */
  action: string;
  call: (options: { signal: AbortSignal; timeoutMs: number }) => AsyncIterable<RolloutEvent>;
  json?: true;
  /** Whether the agent only returns its plan, and changes nothing. */
  isDryRun?: boolean;
  /** What a deployment reaches outside its project or application, for `--json`. */
  reaches?: readonly PlannedReach[];
}

/**
 * Follows a rollout: prints its plan, progress and result. Returns the exit code, 1 if the rollout failed. An interrupt ends the
 * command, but not the rollout.
 */
export async function followRollout(rollout: Rollout, io: Io): Promise<number> {
  const { api, action, application } = rollout;
  using interrupt = untilInterrupted(io);
  const view = new RolloutView(io);
  let plan: Plan | undefined;
  let outcome: RolloutOutcome | undefined;
  try {
    for await (const { event } of rollout.call({ signal: interrupt.signal, timeoutMs: 0 })) {
      if (event.case === "step") await view.step(event.value);
      if (event.case === "outcome") outcome = event.value;
      if (event.case === "plan") {
        plan = event.value;
        if (!rollout.json) {
          await io.out(planText(plan, { hasColors: io.stdoutIsTerminal && !io.env("NO_COLOR") }));
        }
        await io.err(labeled("note", plan.notes) + labeled("warning", plan.warnings));
      }
    }
  } catch (error) {
    const failure = interrupt.error(action, () => apiError(action, api, error));
    if (plan === undefined) throw failure;
    const text = `${failure.message}. The rollout continues; see "hypercore apps ${application}"`;
    throw new CommandError(text, failure.code, { cause: error });
  }
  if (rollout.json) await io.out(`${JSON.stringify(resultJson(rollout, { plan, outcome }), null, 2)}\n`);
  if (outcome !== undefined && outcome.problem !== "") return await reportFailure(rollout, outcome, io);
  if (outcome === undefined && !rollout.isDryRun) {
    throw new CommandError(`${action}: the agent's answer has no outcome`);
  }
  if (!rollout.json && outcome !== undefined) {
    await io.out(outcome.urls.map((url) => `${printable(url)}\n`).join("") + volumesText(outcome.volumes));
  }
  return exitCode.ok;
}

function labeled(label: string, texts: readonly string[]): string {
  return texts.map((text) => `${label}: ${printable(text, MAX_LINE_LENGTH)}\n`).join("");
}

async function reportFailure(
  { action }: Rollout,
  { problem, logs }: RolloutOutcome,
  io: Io,
): Promise<number> {
  const lines = logs.split("\n").filter((line) => line !== "");
  await io.err(
    lines.map((line) => `  | ${printable(line.replaceAll("\t", "  "), MAX_LINE_LENGTH)}\n`).join(""),
  );
  await io.err(`hypercore: ${action}: ${printable(problem, MAX_LINE_LENGTH)}\n`);
  return exitCode.failed;
}

function resultJson(
  { application, reaches }: Rollout,
  { plan, outcome }: { plan?: Plan; outcome?: RolloutOutcome },
) {
  return {
    application,
    revision: Number(outcome?.revision || plan?.revision || 0n),
    changes: changesJson(plan?.changes ?? []),
    reaches: reaches?.length ? reaches : undefined,
    notes: plan?.notes.length ? plan.notes : undefined,
    warnings: plan?.warnings.length ? plan.warnings : undefined,
    problem: outcome?.problem || undefined,
    logs: outcome?.logs || undefined,
    urls: outcome?.urls ?? [],
    volumes: outcome?.volumes.length ? volumesJson(outcome.volumes) : undefined,
  };
}
