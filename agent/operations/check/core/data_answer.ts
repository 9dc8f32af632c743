import { ageText } from "../../../../runtime/lib/wording/amounts.ts";
import { divergedFrom, isNameWithTime } from "../../../../runtime/volumes/names.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { writtenDirectories } from "../../../spec/directories.ts";
import { copiesOf } from "../../../storage/volumes/core/mirroring.ts";
import { decodeLosses } from "../../../storage/volumes/core/write_losses.ts";
import type { Answer, AnswerInput } from "./answer_input.ts";
import { LOSS_REPORTED_MS } from "./backup_damage.ts";
import { isReplacedData, liveMirrors, nodeName, type Snapshot, someOf, type VolumeInfo } from "./snapshot.ts";

export type DataState = "intact" | "lost" | "restored" | "unknown";

/**
 * The possible answers to "Was data lost?" other than `intact`, worst first, each with the words that begin
 * the answer.
 */
const VERDICTS = [
  ["lost", "Data was lost"],
  ["unknown", "It is not known whether data was lost"],
  ["restored", "Older data was restored"],
] as const;
/** Maximum number of reasons that the answer to "Was data lost?" gives. */
const MAX_REASONS = 2;

/**
 * A reason why the data of `name`, a volume or a path, is not known to be intact. `text` formats the reason
 * for one or more names.
 */
interface Doubt {
  state: typeof VERDICTS[number][0];
  name: string;
  text(names: string): string;
}

/** Answers "Was data lost?". The state is `intact` only if a live node has every synced write of every volume. */
export function dataAnswer({ snapshot, findings = [] }: AnswerInput): Answer<DataState> {
  const missing = new Set(findings.filter(({ topic }) => topic === "missing").map(({ subject }) => subject));
  const used = new Set(snapshot.workloads.flatMap(({ volumes }) => volumes));
  // Ignore unused volumes that only keep the old data from before a restore, because no service depends on
  // them.
  const current = snapshot.volumes.filter((volume) => used.has(volume) || !isReplacedData(volume));
  const doubts = [
    ...discardedVolumes(snapshot),
    ...current.flatMap((volume) => doubtAbout(volume, { snapshot, missing }) ?? []),
    ...unreachablePaths(snapshot),
    ...forcedUnmounts(current, snapshot),
  ];
  const sentences = VERDICTS.flatMap(([state, verdict]) => {
    const alike = Map.groupBy(doubts.filter((each) => each.state === state), ({ text }) => text(""));
    const reasons = Array.from(alike.values(), (like) => {
      const names = new Set(like.map(({ name }) => name));
      return like[0].text(`${names.size > 1 ? "each of " : ""}${someOf(names)}`);
    });
    const more = reasons.length > MAX_REASONS ? ["more volumes are affected"] : [];
    const text = `${verdict}: ${[...reasons.slice(0, MAX_REASONS), ...more].join("; ")}.`;
    return reasons.length === 0 ? [] : { state, text };
  });
  if (sentences.length > 0) {
    return { state: sentences[0].state, text: sentences.map(({ text }) => text).join(" ") };
  }
  const { headcount, volumes } = snapshot;
  if (volumes.length > 0 && !isMajority(headcount)) {
    const reach = `this node reaches only ${headcount.alive} of ${headcount.known} nodes`;
    return { state: "unknown", text: `It is not known whether data was lost: ${reach}.` };
  }
  const text = hasSeenFailure(current, snapshot)
    ? "No synced write was lost. Writes that were not yet synced when a node failed may be missing."
    : "No data was lost.";
  return { state: "intact", text };
}

/**
 * Returns whether a node is down, or has recently failed while it had some of the data. Writes that were
 * still in that node's memory are gone, as after any power cut.
 */
function hasSeenFailure(volumes: readonly VolumeInfo[], { nodes, workloads, nowMs }: Snapshot): boolean {
  return nodes.values().some(({ id, life, tags }) => {
    if (life === "unreachable") return volumes.length > 0;
    const { failedAtMs } = decodeLosses(tags[TAG.writeLosses]);
    if (failedAtMs === 0 || nowMs - failedAtMs >= LOSS_REPORTED_MS) return false;
    const hadVolume = volumes.some(({ register }) =>
      register.createdAtMs <= failedAtMs &&
      (register.holder === id || copiesOf(register).some(({ nodeId }) => nodeId === id))
    );
    return hadVolume ||
      workloads.some(({ request, directoryNodeId }) =>
        directoryNodeId === id && writtenDirectories(request).length > 0
      );
  });
}

function forcedUnmounts(volumes: readonly VolumeInfo[], { nodes, nowMs }: Snapshot): Doubt[] {
  const losses = Array.from(nodes.values(), ({ tags }) => decodeLosses(tags[TAG.writeLosses]))
    .filter(({ forced }) => forced.size > 0);
  return volumes.flatMap(({ register: { id, name } }): Doubt | [] => {
    const ageMs = Math.min(...losses.map(({ forced }) => nowMs - (forced.get(id) ?? -Infinity)));
    if (ageMs >= LOSS_REPORTED_MS) return [];
    const text = (names: string) =>
      `${names} was unmounted by force ${
        ageText(ageMs)
      } ago, and may lack the writes that were not synced by then`;
    return { state: "unknown", name, text };
  });
}

function doubtAbout(
  volume: VolumeInfo,
  { snapshot, missing }: { snapshot: Snapshot; missing: ReadonlySet<string> },
): Doubt | undefined {
  const { register } = volume;
  const { name, holder, restoredAtMs, mirroring } = register;
  const node = nodeName(snapshot, holder);
  const doubt = (state: Doubt["state"], text: Doubt["text"]) => ({ state, name, text });
  if (register.copyId === "") {
    return doubt("lost", (names) => `the current copy of ${names} was on ${node}, which was declared lost`);
  }
  if (missing.has(name)) return doubt("lost", (names) => `the data of ${names} is missing on ${node}`);
  if (restoredAtMs > 0) {
    const age = ageText(snapshot.nowMs - restoredAtMs);
    return hasReplacedData(volume, snapshot)
      ? doubt(
        "restored",
        (names) =>
          `${names} was restored to its state of ${age} ago, and the newer data is kept in another volume`,
      )
      : doubt(
        "lost",
        (names) =>
          `${names} was restored to its state of ${age} ago, and the writes between then and the restore are gone`,
      );
  }
  if (divergedFrom(name) !== undefined) {
    return doubt("unknown", (names) => `some writes may exist only in the set-aside copy ${names}`);
  }
  if (mirroring?.isDamaged) return doubt("unknown", (names) => `the file system of ${names} is damaged`);
  if (mirroring?.differingBlocks) return doubt("unknown", (names) => `the copies of ${names} differ`);
  if (snapshot.nodes.get(holder)?.life !== "live" && liveMirrors(snapshot, register).length === 0) {
    return doubt(
      "unknown",
      (names) => `the only current copy of ${names} is on ${node}, which is unreachable`,
    );
  }
}

function discardedVolumes({ discarded = [], nowMs }: Snapshot): Doubt[] {
  return discarded.map(({ name, discardedAtMs = 0 }) => ({ name, ageMs: nowMs - discardedAtMs }))
    .filter(({ ageMs }) => ageMs < LOSS_REPORTED_MS)
    .map(({ name, ageMs }) => ({
      state: "lost",
      name,
      text: (names) => `${names} was discarded ${ageText(ageMs)} ago, because no node had its data any more`,
    }));
}

/** Reports whether the data that a restore has replaced still exists as another volume. */
function hasReplacedData({ register }: VolumeInfo, { volumes }: Snapshot): boolean {
  const { name, restoredAtMs, replacedUntilMs } = register;
  const sinceMs = Math.max(restoredAtMs, replacedUntilMs);
  return volumes.some((other) => isNameWithTime(other.register.name, { name, sinceMs }));
}

/**
 * Finds the writable bind mounts whose node is not live. Returns a note for each, saying that the state of
 * its data is unknown.
 */
function unreachablePaths(snapshot: Snapshot): Doubt[] {
  return snapshot.workloads.flatMap(({ request, directoryOwner, directoryNodeId }) => {
    if (directoryNodeId === undefined || directoryOwner !== undefined) return [];
    if (snapshot.nodes.get(directoryNodeId)?.life === "live") return [];
    const node = nodeName(snapshot, directoryNodeId);
    const text = (names: string) => `the only current copy of ${names} is on ${node}, which is unreachable`;
    return writtenDirectories(request).map((name): Doubt => ({ state: "unknown", name, text }));
  });
}
