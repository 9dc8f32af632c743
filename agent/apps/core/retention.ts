/**
 * Decides which revisions and file contents of an application are kept, both normally and when the record
 * store is short of space.
 */

import type { Amount, QuotaLevel } from "../../cluster/records/core/quotas.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import { MAX_REVISIONS, ORPHAN_MS } from "./limits.ts";

const SLACK_BYTES = 1_024;

/** The record quotas in which deleting old revisions frees space. */
export const EVICTED_QUOTAS = ["revisions", "contents"] as const;

/**
 * An amount of space in the record store, for each quota that garbage collection frees up ({@linkcode
 * EVICTED_QUOTAS}).
 */
export type QuotaSpace = Record<typeof EVICTED_QUOTAS[number], Amount>;

/**
 * Size and write time of a stored record that holds an application's revision or the content of one of its
 * files.
 */
export interface StoredPart {
  /**
   * Size of the record's value, in bytes. The key is not counted, because a tombstone keeps it after
   * deletion.
   */
  bytes: number;
  /** Time of the write, milliseconds since the epoch. */
  atMs: number;
}

/** What garbage collection needs to know of a revision. */
export interface RevisionSummary extends StoredPart {
  key: string;
  /** Record keys of the revision's file contents. */
  contents: readonly string[];
  /**
   * The images that the revision uses. For an image that is mounted rather than run, `service` is the image's
   * name.
   */
  images: readonly { service: string; imageRef: string; imageDigest: string }[];
  /**
   * Whether the revision leaves the application's settings unchanged. Such a revision only adapts global
   * services to the current set of nodes, or starts replicas again.
   */
  isIncidental: boolean;
  /**
   * An id shared by all revisions between an application's creation and its removal. Empty if it is unknown.
   */
  lineage: string;
}

/** The stored revisions of an application, and the stored contents of their files. */
export interface StoredRevisions {
  /** The stored revisions, newest first. */
  revisions: readonly RevisionSummary[];
  /** The stored file contents, by record key. */
  contents: ReadonlyMap<string, StoredPart>;
  /** Keys of the desired and of the serving revision; empty if there is none. */
  desired: string;
  serving: string;
  /**
   * Key of the last revision that was deployed completely, which a rollback would restore. Set only after a
   * failed update that left some services on the new version and others on the old.
   */
  complete?: string;
  /** Keys of the revisions whose rollouts have failed. */
  failed: readonly string[];
}

/** The keys of the revisions and file contents to delete. */
export interface Garbage {
  revisions: string[];
  contents: string[];
}

/**
 * Returns the records that an application no longer needs after a rollout:
 * - revisions beyond {@linkcode MAX_REVISIONS}
 * - revisions of an earlier application with the same name, which a rejoining member can bring back
 * - file contents that no remaining revision uses
 */
export function garbageOf(
  { revisions, contents, desired, serving, complete }: StoredRevisions,
  nowMs: number,
): Garbage {
  const lineage = revisions.find(({ key }) => key === desired)?.lineage;
  const own = revisions.filter((each) =>
    !lineage || !each.lineage || each.lineage === lineage || !isOld(each, nowMs)
  );
  // Keep the newest revisions that changed the application's settings, in addition to the newest revisions
  // overall. Otherwise, revisions caused by joining or leaving nodes, or by rerun jobs, would push out those
  // that a user may want to roll back to.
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
  /** How much space to free in the quotas for revisions and file contents. */
  lack: QuotaSpace;
  /** Keys of additional revisions and file contents that must not be deleted. */
  needed: ReadonlySet<string>;
  /**
   * Number of revisions older than the serving revision that must be kept, so that the user can roll back to
   * them.
   */
  spared: number;
  nowMs: number;
}

/**
 * Selects the oldest revisions of an application to delete in order to free the quota space `lack`. Also
 * returns how much space is still missing afterwards. Never selects the desired or the serving revision, a
 * recent revision that may be about to become the desired one, or their file contents.
 */
export function evictionOf(
  holdings: StoredRevisions,
  options: EvictionOptions,
): Garbage & { lack: QuotaSpace } {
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
  /**
   * Subtracts a record that is to be deleted from the space that must still be freed in a storage quota.
   * Returns whether the quota still lacked space before this deletion.
   */
  const free = (quota: keyof QuotaSpace, { bytes }: StoredPart) => {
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
 * Returns, for each storage quota, by how much its usage exceeds the fraction `share` of its limit, in bytes
 * and in records. Live records may use only half of that fraction, to leave space for the tombstones of
 * deleted records.
 */
export function excessOf(level: (quota: keyof QuotaSpace) => QuotaLevel, share: number): QuotaSpace {
  return quotaSpaceOf((quota) => {
    const { used, limit } = level(quota);
    return {
      size: used.size - used.tombstones - share * limit.size / 2,
      bytes: used.bytes - share * limit.bytes,
    };
  });
}

/**
 * Returns the space of the desired revision, and of those of its files that are not among the `kept` ones. Each
 * record counts with some slack, so that a slightly longer one can replace it.
 */
export function replacedSpace(holdings: StoredRevisions | undefined, kept: readonly string[]): QuotaSpace {
  const revisions = holdings?.revisions.filter(({ key }) => key === holdings.desired) ?? [];
  const contents = revisions.flatMap((each) => each.contents).filter((key) => !kept.includes(key))
    .flatMap((key) => holdings?.contents.get(key) ?? []);
  return quotaSpaceOf((quota) => {
    const parts: StoredPart[] = { revisions, contents }[quota];
    return { size: parts.length, bytes: parts.reduce((sum, { bytes }) => sum + bytes + SLACK_BYTES, 0) };
  });
}

export function quotaSpaceOf(amountOf: (quota: keyof QuotaSpace) => Amount): QuotaSpace {
  return { revisions: amountOf("revisions"), contents: amountOf("contents") };
}

export function isLacking(lack: QuotaSpace): boolean {
  return EVICTED_QUOTAS.some((quota) => lack[quota].size > 0 || lack[quota].bytes > 0);
}

function isOld({ atMs }: StoredPart, nowMs: number): boolean {
  return nowMs - atMs > ORPHAN_MS;
}
