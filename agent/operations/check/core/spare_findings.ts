/**
 * What `check` says about volumes whose spare copy has no room.
 *
 * @module
 */
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { copiesOf, mirrorProblem } from "../../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { hasSpare, lacksSpare } from "../../../storage/volumes/core/spare.ts";
import type { Finding } from "./finding.ts";
import { reachIn, type Snapshot } from "./snapshot.ts";

/**
 * Returns a warning for each mirrored volume that has no spare, unless its owner has set a minimum. A volume that
 * lacks one of its other copies has a more urgent finding instead.
 */
export function spareFindings(snapshot: Snapshot): Finding[] {
  const reach = reachIn(snapshot);
  const text = "it has no spare copy, so it confirms writes on one node whenever its mirror is away";
  return snapshot.volumes.flatMap(({ register, register: { name, mirroring } }): Finding | [] => {
    if (!lacksSpare(mirroring) || mirrorProblem(register, reach) !== undefined) return [];
    const remedyFor = (volume: string) =>
      `the spare is added as soon as a third node has room for it, so ${choices(volume)}`;
    const summary = { text, remedy: remedyFor("VOLUME") };
    return {
      status: "warning",
      topic: "copies",
      subject: name,
      aspect: "spare",
      text,
      remedy: remedyFor(name),
      summary,
    };
  });
}

/**
 * Returns the owner's choices for a volume with a spare that lacks a copy although the nodes of its copies are up.
 * Returns undefined for other volumes.
 */
export function spareDecision({ nodes }: Snapshot, register: Register): string | undefined {
  const areUp = copiesOf(register).every(({ nodeId }) => nodes.get(nodeId)?.life === "live");
  if (!areUp || !hasSpare(register.mirroring)) return undefined;
  return `wait while "hypercore volume list" shows progress. If it shows that no node has room for the spare, ${
    choices(register.name)
  }`;
}

function choices(name: string): string {
  return "choose: add a node that stores data, free up disk space, " +
    `or accept the risk of one copy with "${commandLine`hypercore volume set ${name} --min-copies 1`}"`;
}
