import { AbortScope } from "../../../runtime/lib/async.ts";
import type { DomainNetwork } from "../../network/certificates/domain_check.ts";
import type { DomainAddresses } from "./core/ingress_findings.ts";
import type { Snapshot } from "./core/snapshot.ts";

/** Maximum number of domains that one check looks up. */
const MAX_RESOLVED_DOMAINS = 64;
/** Total timeout for all DNS lookups, in milliseconds. */
const RESOLVE_MS = 3_000;

/**
 * Resolves the domains of the workloads and their routes, except wildcard domains. A domain whose lookup
 * fails has no addresses. Never throws.
 */
export async function resolveDomains(
  { workloads }: Pick<Snapshot, "workloads">,
  { network, signal }: { network: Pick<DomainNetwork, "resolve">; signal: AbortSignal },
): Promise<DomainAddresses[]> {
  const domains = [...domainsOf(workloads)].filter((name) => name !== "" && !name.startsWith("*"));
  using scope = new AbortScope([signal], { timeoutMs: RESOLVE_MS });
  return await Promise.all(
    domains.sort().slice(0, MAX_RESOLVED_DOMAINS).map(async (domain) => {
      const [ipv4, ipv6] = await Promise.all(
        (["A", "AAAA"] as const).map((type) => network.resolve(domain, type, scope.signal).catch(() => [])),
      );
      return { domain, ipv4, ipv6 };
    }),
  );
}

/** Returns the domains of these workloads and their routes. */
export function domainsOf(workloads: Snapshot["workloads"]): Set<string> {
  return new Set(
    workloads.flatMap((
      { request },
    ) => [...request.domains, ...request.routing?.routes.map(({ domain }) => domain) ?? []]),
  );
}
