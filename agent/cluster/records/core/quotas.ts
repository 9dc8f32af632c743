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
  /** The kinds of records (first segments of their keys) that count toward the quota. */
  kinds: readonly string[];
  limit: Amount;
  /** Name for the quota's records in error messages, such as "secrets". */
  what: string;
  /** Advice for the operator on how to free space when the quota is full. */
  remedy: string;
}

/**
 * Groups of records with separate limits, so that no group can use up the space of another.
 * tests/sim/store/store_test.ts checks that the maximum number of objects of each feature fits.
 */
export const QUOTAS = {
  members: {
    kinds: ["member", "denied", "left", "subnet", "tunnel", "proxy", "node-addresses", "join-token"],
    limit: { size: 196_608, bytes: 32 * MIB },
    what: "members and join tokens",
    remedy: "remove the nodes that are gone and the join tokens that are used up",
  },
  secrets: {
    kinds: ["secret"],
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "secrets",
    remedy: 'remove large or unused ones with "hypercore secret remove"',
  },
  certificates: {
    kinds: ["domain-certificate", "certificate-order", "certificate-request", "acme-account"],
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "certificates",
    remedy:
      "use fewer domains, or a wildcard; the certificate of an unused domain is removed when it expires",
  },
  applications: {
    kinds: [
      "app",
      "app-rollout",
      "app-images",
      "app-hostnames",
      "app-folders",
      "app-home",
      "folder",
      "failback",
      "home",
      "moved-away",
      "name-owner",
      "port-access",
      "read-folder",
      "scope-purge",
    ],
    limit: { size: 131_072, bytes: 32 * MIB },
    what: "applications",
    remedy: "remove unused applications",
  },
  revisions: {
    kinds: ["app-revision"],
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "revisions of applications",
    remedy: "remove unused applications, or move large variables into secrets",
  },
  contents: {
    kinds: ["content"],
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "files of applications",
    remedy: "remove unused applications, or move large files into images or volumes",
  },
  volumes: {
    kinds: ["volume", "backup", "backup-key"],
    limit: { size: 131_072, bytes: 32 * MIB },
    what: "volumes and backups",
    remedy: "remove unused volumes and their backups",
  },
  requests: {
    kinds: ["request"],
    limit: { size: 65_536, bytes: 64 * MIB },
    what: "stored requests of workloads",
    remedy: "stop unused workloads, or run them as services of applications",
  },
  /** The quota for all kinds of records that no other quota lists. */
  general: {
    kinds: [],
    limit: { size: 65_536, bytes: 32 * MIB },
    what: "tokens, schedules, image names and settings",
    remedy: "remove expired tokens and unused schedules",
  },
} as const satisfies Record<string, QuotaDefinition>;

export type Quota = keyof typeof QUOTAS;

export const QUOTA_NAMES = Object.keys(QUOTAS) as Quota[];

const BY_KIND = new Map<string, Quota>(
  QUOTA_NAMES.flatMap((quota) => QUOTAS[quota].kinds.map((kind) => [kind, quota] as const)),
);

/** Returns the first part of a record's key, such as "secret". */
export function kindOf(key: string): string {
  return key.slice(0, key.indexOf("/"));
}

export function quotaOf(key: string): Quota {
  return BY_KIND.get(kindOf(key)) ?? "general";
}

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
