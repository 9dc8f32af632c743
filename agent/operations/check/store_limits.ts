import { QUOTA_NAMES, QUOTAS } from "../../cluster/records/core/quotas.ts";
import type { Records } from "../../cluster/records/records.ts";
import { MAX_SCOPES, SCOPE_PREFIX } from "../../cluster/secrets/scope_records.ts";
import { MAX_SECRETS } from "../../cluster/secrets/secret_records.ts";
import { MAX_API_TOKENS, TOKEN_PREFIX } from "../../cluster/secrets/token_records.ts";
import { MAX_SECURED_DOMAINS } from "../../network/certificates/domain_routes.ts";
import { MAX_APPLICATIONS } from "../../apps/core/limits.ts";
import { MAX_SCHEDULES } from "../../scheduling/cron/schedule_records.ts";
import type { LimitUse } from "../../spec/limits.ts";
import { POOL_PREFIX } from "../../scheduling/pools/pool_records.ts";
import { MAX_POOLS } from "../../scheduling/pools/pool_service.ts";

/** Resources whose number per cluster is limited, each with the key prefix of its records. */
const COUNTED = [
  { name: "applications", prefix: "app/", max: MAX_APPLICATIONS, remedy: "remove unused applications" },
  { name: "secrets", prefix: "secret/", max: MAX_SECRETS, remedy: "remove unused secrets" },
  {
    name: "API tokens",
    prefix: TOKEN_PREFIX,
    max: MAX_API_TOKENS,
    remedy: "remove expired and unused tokens",
  },
  { name: "scopes", prefix: SCOPE_PREFIX, max: MAX_SCOPES, remedy: "purge unused scopes" },
  { name: "schedules", prefix: "schedule/", max: MAX_SCHEDULES, remedy: "remove unused schedules" },
  { name: "pools", prefix: POOL_PREFIX, max: MAX_POOLS, remedy: "remove unused pools" },
  {
    name: "certificates",
    prefix: "domain-certificate/",
    max: MAX_SECURED_DOMAINS,
    remedy: "use fewer domains",
  },
];

/** Returns the usage of each limited resource in the record store. */
export function storeLimits(records: Pick<Records, "list" | "level">): LimitUse[] {
  const counted = COUNTED.map(({ prefix, ...limit }) => ({ ...limit, used: records.list(prefix).length }));
  const quotas = QUOTA_NAMES.flatMap((quota) => {
    const { used, limit } = records.level(quota);
    const { what, remedy } = QUOTAS[quota];
    return [
      { name: `records for ${what}`, used: used.size, max: limit.size, remedy },
      {
        name: `MiB for ${what}`,
        used: mib(used.bytes),
        max: mib(limit.bytes),
        remedy,
      },
    ];
  });
  return [...counted, ...quotas].map((use) => ({ ...use, isOfCluster: true }));
}

/** Converts bytes to MiB with one decimal. */
function mib(bytes: number): number {
  return Math.round(10 * bytes / 2 ** 20) / 10;
}
