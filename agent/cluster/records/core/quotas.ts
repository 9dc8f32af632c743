const MIB = 1 << 20;

/** Number of records, including tombstones, and the size of their keys and values. */
export interface Amount {
  size: number;
  bytes: number;
}

/** How much of a quota is in use. `size` includes the `tombstones`. */
export interface Usage extends Amount {
  tombstones: number;
}

interface QuotaDefinition {
  limit: Amount;
  /** Name for the quota's records in error messages, such as "secrets". */
  what: string;
  /** Advice for the operator on how to free space when the quota is full. */
  remedy: string;
}

/**
 * Groups of records with separate limits, so that no group can use up the space of another. kinds.ts assigns the records.
 * tests/sim/store/store_test.ts checks that the maximum number of objects of each feature fits.
 */
export const QUOTAS = {
  members: {
    limit: { size: 196_608, bytes: 32 * MIB },
    what: "members and join tokens",
    remedy: "remove the nodes that are gone and the join tokens that are used up",
  },
  secrets: {
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "secrets",
    remedy: 'remove large or unused ones with "hypercore secret remove"',
  },
  certificates: {
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "certificates",
    remedy:
      "use fewer domains, or a wildcard; the certificate of an unused domain is removed when it expires",
  },
  applications: {
    limit: { size: 131_072, bytes: 32 * MIB },
    what: "applications",
    remedy: "remove unused applications",
  },
  revisions: {
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "revisions of applications",
    remedy: "remove unused applications, or move large variables into secrets",
  },
  contents: {
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "files of applications",
    remedy: "remove unused applications, or move large files into images or volumes",
  },
  volumes: {
    limit: { size: 131_072, bytes: 32 * MIB },
    what: "volumes and backups",
    remedy: "remove unused volumes and their backups",
  },
  requests: {
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "stored requests of workloads",
    remedy: "stop unused workloads, or run them as services of applications",
  },
  general: {
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "tokens, schedules, image names and settings",
    remedy: "remove expired tokens and unused schedules",
  },
} as const satisfies Record<string, QuotaDefinition>;

export type Quota = keyof typeof QUOTAS;

export const QUOTA_NAMES = Object.keys(QUOTAS) as Quota[];

/**
 * Returns a copy of `from`, which says how much of each quota of the record store is used. Without an
 * argument, returns zero usage for each quota.
 */
export function usageOfAll(from?: Readonly<Record<Quota, Usage>>): Record<Quota, Usage> {
  const all = QUOTA_NAMES.map((quota) => [quota, { size: 0, bytes: 0, tombstones: 0, ...from?.[quota] }]);
  return Object.fromEntries(all);
}

/** How full a quota is. */
export interface QuotaLevel {
  quota: Quota;
  used: Readonly<Usage>;
  limit: Amount;
}

/** Returns the current usage and the limit of a quota. */
export function levelOf(quota: Quota, usage: Readonly<Record<Quota, Usage>>): QuotaLevel {
  return { quota, used: usage[quota], limit: QUOTAS[quota].limit };
}

/**
 * Checks whether `added` fits into a quota. Returns undefined if it fits, and otherwise an error message with
 * the remedy.
 */
export function overflowOf(level: QuotaLevel, added: Amount): string | undefined {
  const { quota, used, limit } = level;
  const unit = (["size", "bytes"] as const).find((unit) =>
    added[unit] > 0 && used[unit] + added[unit] > limit[unit]
  );
  if (unit === undefined) return undefined;
  const amounts = unit === "size"
    ? `they take ${used.size} records, and the limit is ${limit.size}`
    : `they take ${mibText(used.bytes)} and need ${Math.ceil(added.bytes / 1_024)} KiB more, ` +
      `and the limit is ${mibText(limit.bytes)}`;
  return `the cluster cannot store more ${QUOTAS[quota].what}: ${amounts}; ${QUOTAS[quota].remedy}`;
}

function mibText(bytes: number): string {
  return `${(bytes / MIB).toFixed(1)} MiB`;
}
