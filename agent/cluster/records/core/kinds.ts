/** The kinds of cluster records, and every rule that depends on a record's kind. */

import type { Quota } from "./quotas.ts";

/**
 * What happens to a write if the quota is full. `replaced`: an existing record can still change, because removals,
 * failovers and renewals depend on it. `written`: a new record is accepted too, so that a node can always be
 * revoked, a rollout can finish, and tombstones can be compacted.
 */
type WhenFull = "refused" | "replaced" | "written";

/**
 * What happens to a record when its writer is revoked; docs/trust.md has the reasons.
 *
 * - `suspended`: the record is quarantined until an operator confirms it.
 * - `listed`: it stays in force, because workloads, their data or clients depend on it. An operator is asked to
 *   confirm it.
 * - `kept`: it stays in force without confirmation. Agents write it to describe what already exists.
 */
export type Treatment = "suspended" | "listed" | "kept";

/**
 * Whether offsite backups have the record, and how a recovery stores it.
 *
 * - `omitted`: the record is about the nodes, which no longer exist at a recovery, or the recovery writes it anew.
 * - `overwrites`: the backup's record replaces one that is older than the recovery.
 * - `adds`: the backup's record is stored only if the cluster has none.
 * - `custom`: `recoverRecords` has a step for the kind.
 */
type Offsite = "omitted" | "overwrites" | "adds" | "custom";

/**
 * What a purge does with the record. With the first three, the key's second part is an application's name, and a
 * purge of the offsite backups deletes the record there.
 *
 * - `removed`: the application's removal has already deleted it.
 * - `deleted`: it outlives the removal, and the purge deletes it.
 * - `trimmed`: the purge keeps only what describes the data that remains.
 * - `owned`: it is deleted with the object that it describes, such as a volume.
 * - `stays`: it belongs to the cluster.
 *
 * tests/cluster/purge_test.ts checks every row against the purge of a scope.
 */
type AtPurge = "removed" | "deleted" | "trimmed" | "owned" | "stays";

export interface KindRules {
  quota: Quota;
  whenFull: WhenFull;
  atRevocation: Treatment;
  offsite: Offsite;
  atPurge: AtPurge;
  /** Whether a version that loses a conflict is kept in the history of lost revisions. */
  keepsHistory: boolean;
}

/**
 * Each row is named after the first part of its records' keys, or after the whole key of a single record. All nodes
 * must agree on the quotas, so the quota of a released kind never changes.
 */
const KINDS = {
  // Members
  "member": row("members", "refused", "kept", "omitted", "stays"),
  "denied": row("members", "written", "kept", "omitted", "stays"),
  "left": withoutHistory(row("members", "refused", "kept", "omitted", "stays")),
  "subnet": row("members", "refused", "kept", "omitted", "stays"),
  "tunnel": row("members", "refused", "kept", "omitted", "stays"),
  "proxy": row("members", "refused", "kept", "omitted", "stays"),
  "node-addresses": row("members", "refused", "kept", "omitted", "stays"),
  "join-token": row("members", "refused", "suspended", "omitted", "stays"),
  "pool/subnets": row("general", "refused", "listed", "omitted", "stays"),
  // Secrets and certificates. A recovery copies records in the order of this table.
  "secret": row("secrets", "refused", "listed", "adds", "owned"),
  "registry": row("general", "refused", "listed", "adds", "stays"),
  "api-token": row("general", "refused", "suspended", "custom", "owned"),
  "scope": row("general", "refused", "listed", "adds", "owned"),
  "acme-account": row("certificates", "refused", "listed", "overwrites", "stays"),
  "domain-certificate": row("certificates", "replaced", "listed", "overwrites", "stays"),
  "certificate-order": row("certificates", "refused", "kept", "omitted", "stays"),
  "certificate-request": row("certificates", "refused", "kept", "omitted", "stays"),
  "certificate/api-key": row("general", "refused", "listed", "overwrites", "stays"),
  // Applications
  "app": row("applications", "replaced", "listed", "custom", "removed"),
  "app-rollout": row("applications", "written", "kept", "custom", "removed"),
  "app-revision": row("revisions", "replaced", "listed", "custom", "removed"),
  "content": row("contents", "refused", "listed", "custom", "removed"),
  "app-hostnames": row("applications", "refused", "kept", "overwrites", "deleted"),
  "app-images": row("applications", "replaced", "listed", "overwrites", "deleted"),
  "app-folders": row("applications", "refused", "kept", "overwrites", "trimmed"),
  "app-home": row("applications", "refused", "kept", "overwrites", "trimmed"),
  "port-access": row("applications", "refused", "kept", "custom", "owned"),
  "folder": row("applications", "refused", "kept", "omitted", "owned"),
  "read-folder": row("applications", "refused", "kept", "omitted", "deleted"),
  "home": row("applications", "refused", "kept", "omitted", "owned"),
  "failback": row("applications", "refused", "kept", "omitted", "deleted"),
  "moved-away": row("applications", "refused", "kept", "omitted", "deleted"),
  "name-owner": row("applications", "refused", "kept", "omitted", "stays"),
  "scope-purge": row("applications", "refused", "kept", "adds", "stays"),
  // Workloads and their data
  "request": withoutHistory(row("requests", "refused", "suspended", "omitted", "owned")),
  "schedule-run": row("general", "refused", "kept", "adds", "owned"),
  "schedule": row("general", "refused", "suspended", "adds", "owned"),
  "sandbox-pool": row("general", "refused", "suspended", "adds", "owned"),
  "image": row("general", "refused", "suspended", "omitted", "owned"),
  "volume": row("volumes", "replaced", "kept", "omitted", "owned"),
  "volume-default/copies": row("general", "refused", "listed", "adds", "stays"),
  "backup": row("volumes", "refused", "kept", "omitted", "owned"),
  "backup-key": row("volumes", "refused", "kept", "omitted", "owned"),
  // Operation of the cluster
  "setting": row("general", "refused", "suspended", "custom", "stays"),
  "offsite/settings": row("general", "refused", "suspended", "omitted", "stays"),
  "offsite/progress": row("general", "refused", "kept", "omitted", "stays"),
  "offsite/recovery": row("general", "refused", "kept", "omitted", "stays"),
  "webhook/settings": row("general", "refused", "suspended", "omitted", "stays"),
  "webhook/problem": row("general", "refused", "kept", "omitted", "stays"),
  "alert": row("general", "refused", "kept", "omitted", "stays"),
  "eviction": withoutHistory(row("general", "written", "kept", "omitted", "stays")),
};

/** The rules for a kind that only a later release knows. */
const UNKNOWN = row("general", "refused", "suspended", "omitted", "stays");

type Kind = keyof typeof KINDS;
type KeyOf<K extends string> = K extends `${string}/${string}` ? K : `${K}/${string}`;

/** The key of a record whose kind has a row. Only such records can be written. */
export type RecordKey = KeyOf<Kind>;

const RULES: ReadonlyMap<string, KindRules> = new Map(Object.entries(KINDS));

/** Returns the first part of a record's key, such as "secret". */
export function kindOf(key: string): string {
  return key.slice(0, key.indexOf("/"));
}

export function rulesOf(key: string): KindRules {
  return RULES.get(kindOf(key)) ?? RULES.get(key) ?? UNKNOWN;
}

export function quotaOf(key: string): Quota {
  return rulesOf(key).quota;
}

/** Returns the key prefixes of the kinds whose rules match, in the order of the table. */
export function prefixesWhere(matches: (rules: KindRules) => boolean): RecordKey[] {
  return [...RULES].filter(([, rules]) => matches(rules))
    .map(([kind]) => (kind.includes("/") ? kind : `${kind}/`) as RecordKey);
}

/** Returns the name of the application in a record's key; undefined if the kind is not named after applications. */
export function applicationInKey(key: string): string | undefined {
  return ["removed", "deleted", "trimmed"].includes(rulesOf(key).atPurge) ? key.split(/[/@]/)[1] : undefined;
}

function row(
  quota: Quota,
  whenFull: WhenFull,
  atRevocation: Treatment,
  offsite: Offsite,
  atPurge: AtPurge,
): KindRules {
  return { quota, whenFull, atRevocation, offsite, atPurge, keepsHistory: true };
}

/** For the kinds that agents write so often that they would displace the lost revisions of users. */
function withoutHistory(rules: KindRules): KindRules {
  return { ...rules, keepsHistory: false };
}
