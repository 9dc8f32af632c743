/** Which revisions and file contents of an application are kept: normally, and while the record store lacks room. */

import type { Amount, QuotaLevel } from "../../../cluster/records/core/quotas.ts";
import { isPartial, numberOf } from "../../../cluster/state/core/revision_key.ts";
import { MAX_REVISIONS, ORPHAN_MS } from "./limits.ts";

/** The quotas in which old revisions can make room. */
export const EVICTED_QUOTAS = ["revisions", "contents"] as const;

/** An amount for each of these quotas. */
export type Room = Record<typeof EVICTED_QUOTAS[number], Amount>;

/** A record of a revision or of a file content. */
export interface StoredPart {
  /** Size of its value. A tombstone keeps the key. */
  bytes: number;
  /** Time of the write, milliseconds since the epoch. */
  atMs: number;
}

/** What garbage collection needs to know of a revision. */
export interface RevisionSummary extends StoredPart {
  key: string;
  /** Keys of the records with its files. */
  contents: readonly string[];
  /** For a mounted image, `service` is the name of that image. */
  images: readonly { service: string; imageRef: string; imageDigest: string }[];
  /** Whether it changes no settings: it follows the nodes, or is a repetition. */
  isIncidental: boolean;
  /** Equal in all revisions between the creation of an application and its removal; empty if it is unknown. */
  lineage: string;
}

/** The stored revisions and contents of an application. */
export interface Holdings {
  /** Newest first. */
  revisions: readonly RevisionSummary[];
  /** By the key of their record. */
  contents: ReadonlyMap<string, StoredPart>;
  /** Keys of the desired and of the serving revision; empty if there is none. */
  desired: string;
  serving: string;
  /** While a partial revision serves: the key of the one to which a rollback returns. */
  complete?: string;
  /** Keys of the revisions whose rollouts have failed. */
  failed: readonly string[];
}

/** Keys of revisions, and of the records of contents, to remove. */
export interface Garbage {
  revisions: string[];
  contents: string[];
}

/**
 * Returns what an application no longer needs after a rollout: the revisions beyond {@linkcode MAX_REVISIONS}, those of an earlier
 * application of the same name, which a returning member can bring back, and all contents that no other revision has.
 */
export function garbageOf(
  { revisions, contents, desired, serving, complete }: Holdings,
  nowMs: number,
): Garbage {
  const lineage = revisions.find(({ key }) => key === desired)?.lineage;
  const own = revisions.filter((each) =>
    !lineage || !each.lineage || each.lineage === lineage || !isOld(each, nowMs)
  );
  // Nodes that come and go, and jobs that run again, must not push out the revisions to which one may roll back.
  const declared = own.filter(({ key, isIncidental }) => !isIncidental && !isPartial(key));
  const kept = new Set([
    ...own.slice(0, MAX_REVISIONS),
    ...declared.slice(0, MAX_REVISIONS),
    ...revisions.filter(({ key }) => [desired, serving, complete].includes(key)),
  ]);
  const used = new Set([...kept].flatMap(({ contents }) => contents));
  return {
    revisions: revisions.filter((each) => !kept.has(each)).map(({ key }) => key),
    contents: [...contents.keys()].filter((key) => !used.has(key)),
  };
}

export interface EvictionOptions {
  /** The room to free. */
  lack: Room;
  /** Keys of further revisions and contents that must stay. */
  needed: ReadonlySet<string>;
  /** Number of revisions before the serving one that stay, of those to which `rollback` may return. */
  spared: number;
  nowMs: number;
}

/**
 * Returns the oldest revisions of an application whose removal frees `lack` or a part of it, and what is still lacking then. Never
 * returns the desired or the serving revision, a recent one that may be about to become the desired one, or their contents.
 */
export function evictionOf(holdings: Holdings, options: EvictionOptions): Garbage & { lack: Room } {
  const { revisions, contents, desired, serving, failed } = holdings;
  const { needed, nowMs } = options;
  const previous = revisions.filter(({ key, isIncidental }) =>
    numberOf(key) < numberOf(serving) && !isIncidental && !isPartial(key) && !failed.includes(key)
  ).slice(0, options.spared);
  const stays = (each: RevisionSummary) =>
    [desired, serving, holdings.complete].includes(each.key) || needed.has(each.key) ||
    previous.includes(each) ||
    (numberOf(each.key) >= numberOf(desired) && !isOld(each, nowMs));
  const users = Map.groupBy(revisions.flatMap((each) => each.contents), (key) => key);
  const result = { revisions: [] as string[], contents: [] as string[], lack: structuredClone(options.lack) };
  /** Returns whether the removal of a record helps. */
  const free = (quota: keyof Room, { bytes }: StoredPart) => {
    const lack = result.lack[quota];
    const helps = lack.size > 0 || lack.bytes > 0;
    result.lack[quota] = { size: lack.size - 1, bytes: lack.bytes - bytes };
    return helps;
  };
  const freeContents = (keys: readonly string[]) => {
    const unused = keys.filter((key) => contents.has(key) && !needed.has(key) && !users.get(key)?.length);
    result.contents.push(...unused);
    return unused.map((key) => free("contents", contents.get(key)!)).includes(true);
  };
  freeContents([...contents].filter(([, content]) => isOld(content, nowMs)).map(([key]) => key));
  let useful = structuredClone(result);
  for (const revision of revisions.filter((each) => !stays(each)).reverse()) {
    if (!isLacking(result.lack)) break;
    result.revisions.push(revision.key);
    for (const key of revision.contents) users.get(key)!.pop();
    const helps = [free("revisions", revision), freeContents(revision.contents)];
    if (helps.includes(true)) useful = structuredClone(result);
  }
  return useful;
}

/**
 * Returns how far the records of each quota exceed a share of its limits. A removed record leaves a tombstone, so the others
 * may take only half as large a share of the number of records.
 */
export function excessOf(level: (quota: keyof Room) => QuotaLevel, share: number): Room {
  return roomOf((quota) => {
    const { used, limit } = level(quota);
    return {
      size: used.size - used.tombstones - share * limit.size / 2,
      bytes: used.bytes - share * limit.bytes,
    };
  });
}

export function roomOf(amountOf: (quota: keyof Room) => Amount): Room {
  return { revisions: amountOf("revisions"), contents: amountOf("contents") };
}

export function isLacking(lack: Room): boolean {
  return EVICTED_QUOTAS.some((quota) => lack[quota].size > 0 || lack[quota].bytes > 0);
}

function isOld({ atMs }: StoredPart, nowMs: number): boolean {
  return nowMs - atMs > ORPHAN_MS;
}
