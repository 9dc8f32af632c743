import { type LossPlan, LossService, type LostVolume } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { readStatusSummary } from "../../client/answers.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { CommandError, UsageError } from "../../exit.ts";
import { isConfirmed } from "../../input.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { statusSummaryText } from "../../output/findings.ts";
import { formatAge, formatLines, formatTime, printable } from "../../output/mod.ts";
import { RESTORING, showProgress } from "../../client/operations.ts";

export interface NodeLostOptions extends ClientOptions {
  yes?: true;
  dryRun?: true;
  json?: true;
}

/**
 * Runs `hypercore node lost NODE…`. Prints the plan, asks for confirmation, and carries out the plan. Exits
 * with 1 if a step fails.
 */
export async function nodeLost(nodes: string[], options: NodeLostOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const client = api.client(LossService);
  const action = `Cannot declare "${printable(nodes.join(", "))}" lost`;
  const plan = await client.planLoss({ nodes }).catch(api.failure(action));
  const asks = !options.yes && !options.dryRun;
  if (!options.json) await io.out(await answersText(api) + planText(plan));
  else if (asks) await io.err(await answersText(api) + planText(plan));
  if (asks) await confirm(action, io);
  const steps: { text: string; failed: boolean }[] = [];
  const again = "run the command again to complete it";
  if (!options.dryRun) {
    using interrupt = untilInterrupted(io);
    await using _progress = showProgress(api, { io, kinds: RESTORING });
    const request = {
      nodes: plan.nodes.map(({ id }) => id),
      goneVolumeIds: plan.volumes.filter(isGone).map(({ id }) => id),
    };
    try {
      for await (const { text, failed } of client.declareLost(request, interrupt.callOptions)) {
        steps.push({ text, failed });
        if (failed) await io.err(`hypercore: ${formatLines([text])}`);
        else if (!options.json) await io.out(formatLines([text]));
      }
    } catch (error) {
      const failure = interrupt.error(action, () => apiError(action, api, error));
      throw steps.length === 0
        ? failure
        : new CommandError(`${failure.message}; ${again}`, failure.code, { cause: error });
    }
  }
  if (options.json) await io.out(`${JSON.stringify({ ...planJson(plan), steps }, null, 2)}\n`);
  if (steps.some(({ failed }) => failed)) {
    throw new CommandError(`some steps failed; fix the cause, and ${again}`);
  }
}

/**
 * Asks for confirmation of an irreversible change, and throws unless the user agrees. `action` prefixes the
 * error if there is no terminal.
 */
export async function confirm(action: string, io: Io): Promise<void> {
  if (!io.stdinIsTerminal) throw new UsageError(`${action}: there is no terminal to ask; --yes confirms it`);
  if (!await isConfirmed("This cannot be undone. Continue?", io)) {
    throw new CommandError("nothing was changed");
  }
}

/** Returns the paragraph with which a plan begins: the state of the cluster before the plan is carried out. */
export async function answersText(api: Api): Promise<string> {
  const { answers } = await readStatusSummary(api);
  return statusSummaryText({ answers });
}

function planText({ nodes, overridesMajority, volumes, workloads, lostBackups, warnings }: LossPlan): string {
  const losing = volumes.filter((volume) => isGone(volume) || volume.restoreAtMs !== 0n).map(({ name }) =>
    name
  );
  const heading = losing.length === 0
    ? "The plan:"
    : `The plan LOSES DATA of ${losing.length === 1 ? "volume" : "the volumes"} ${someOf(losing)}:`;
  const changes = [
    ...nodes.map(({ id, name }) => `node ${name} (${id}) is removed from the cluster for good`),
    ...volumes.map((volume) => `volume ${volume.name} ${outcomeOf(volume)}`),
    ...warnings,
    ...lostBackups.map((name) => `volume ${name} keeps its data, but its backups in the cluster are GONE`),
    ...workloads.map(({ name, obstacle }) =>
      obstacle === "" ? `${name} starts again` : `${name} does NOT start again: ${obstacle}`
    ),
  ];
  const lines = [heading, ...changes.map((line) => `  ${line}`)];
  if (overridesMajority) {
    lines.push(
      "The remaining nodes are not a majority. Make sure that the lost nodes are switched off. " +
        "If they are only cut off from the network, they may still serve clients, and those writes will be lost.",
    );
  }
  return formatLines(lines);
}

function outcomeOf(volume: LostVolume): string {
  if (volume.mirror !== "" && volume.restoreAtMs === 0n) return `continues with its copy on ${volume.mirror}`;
  if (volume.movedTo !== "") {
    return `continues on ${volume.movedTo}, where an unfinished move has left a copy`;
  }
  if (isGone(volume)) return "is GONE: it has no usable copy on another node, and no backup";
  const age = formatAge(Date.now() - Number(volume.restoreAtMs));
  const how = volume.mirror !== ""
    ? `continues with its OUTDATED copy on ${volume.mirror},`
    : `is restored${volume.isOffsite ? " from the offsite target" : ""}`;
  return `${how} as of ${timeOf(volume)} (${age} ago); later changes are lost`;
}

function planJson({ nodes, overridesMajority, volumes, workloads, lostBackups, warnings }: LossPlan) {
  return {
    nodes: nodes.map(({ id, name }) => ({ id, name })),
    overridesMajority,
    volumes: volumes.map((volume) => ({
      id: volume.id,
      name: volume.name,
      restoredAt: timeOf(volume),
      isOffsite: volume.isOffsite || undefined,
      movedTo: volume.movedTo || undefined,
      mirror: volume.mirror || undefined,
      isGone: isGone(volume),
    })),
    lostBackups,
    warnings,
    workloads: workloads.map(({ name, obstacle }) => ({ name, obstacle: obstacle || undefined })),
  };
}

function isGone({ restoreAtMs, movedTo, mirror }: LostVolume): boolean {
  return restoreAtMs === 0n && movedTo === "" && mirror === "";
}

function timeOf({ restoreAtMs }: LostVolume): string | undefined {
  return restoreAtMs === 0n ? undefined : formatTime(restoreAtMs);
}
