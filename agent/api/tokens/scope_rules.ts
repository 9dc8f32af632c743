/** Computes a scope's rules from a request. The functions throw an Error with the reason. */

import { create } from "@bufbuild/protobuf";
import {
  type ScopeRules,
  ScopeRulesSchema,
  type TokenLimits,
  TokenLimitsSchema,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { MIN_MEMORY_MIB } from "../../spec/limits.ts";
import { canonicalCidr } from "../../trust/policy/networks.ts";
import { MAX_GRANTS } from "../scope.ts";

/** Maximum CPU limit of a scope, in vCPUs. */
const MAX_SCOPE_CPUS = 1_000_000;
const MIN_DISK_BYTES = 2 ** 20;

type Limits = Pick<TokenLimits, "cpus" | "memoryBytes" | "replicas" | "diskBytes">;

/** A change of a scope's rules. An absent field changes nothing, and a limit of zero removes that limit. */
export interface RuleChange {
  limits?: Limits;
  isContained?: boolean;
  privateRanges?: string[];
  policy?: string;
  isSuspended?: boolean;
}

export function changedRules(before: ScopeRules, change: RuleChange): ScopeRules {
  const { limits = {}, isContained = before.isContained, privateRanges } = change;
  if (!isContained && privateRanges?.length) {
    throw new Error("private ranges are for a contained scope; add --contained (is_contained)");
  }
  return create(ScopeRulesSchema, {
    scope: before.scope,
    limits: parseLimits({
      cpus: limits.cpus ?? before.limits?.cpus,
      memoryBytes: limits.memoryBytes ?? before.limits?.memoryBytes,
      replicas: limits.replicas ?? before.limits?.replicas,
      diskBytes: limits.diskBytes ?? before.limits?.diskBytes,
    }),
    hasDiskShare: before.hasDiskShare && limits.diskBytes === undefined,
    isContained,
    privateRanges: isContained ? parseRanges(privateRanges ?? before.privateRanges) : [],
    policy: change.policy ?? before.policy,
    isSuspended: change.isSuspended ?? before.isSuspended,
  });
}

/** Names a restriction in the change that release 0.6.0 would ignore; undefined if there is none. */
export function newRestriction({ limits, isContained, policy, isSuspended }: RuleChange): string | undefined {
  if (limits?.diskBytes) return "a disk limit";
  if (isContained) return "containment";
  if (policy) return "the policy of a scope";
  if (isSuspended) return "a suspension";
}

function parseRanges(texts: readonly string[]): string[] {
  if (texts.length > MAX_GRANTS) throw new Error(`it has more than ${MAX_GRANTS} private ranges`);
  const ranges = texts.map((text) => {
    const range = canonicalCidr(text);
    if (typeof range === "string") return range;
    throw new Error(`private range "${text.slice(0, 64)}": ${range.reason}`);
  });
  return [...new Set(ranges)];
}

/** Returns limits without the fields that are zero; undefined if none is left. */
function parseLimits({ cpus = 0, memoryBytes, replicas, diskBytes }: Limits): TokenLimits | undefined {
  if (cpus !== 0 && !(cpus >= 0.001 && cpus <= MAX_SCOPE_CPUS)) {
    throw new Error(`its CPU limit must be from 0.001 to ${MAX_SCOPE_CPUS} vCPUs`);
  }
  if (memoryBytes && memoryBytes < MIN_MEMORY_MIB * 2 ** 20) {
    throw new Error(`its memory limit is ${memoryBytes} bytes, but a workload needs ${MIN_MEMORY_MIB} MiB`);
  }
  if (diskBytes && diskBytes < MIN_DISK_BYTES) {
    throw new Error(`its disk limit is ${diskBytes} bytes; give at least 1 MiB, such as 10g`);
  }
  if (!(cpus || memoryBytes || replicas || diskBytes)) return undefined;
  return create(TokenLimitsSchema, {
    cpus: cpus || undefined,
    memoryBytes: memoryBytes || undefined,
    replicas: replicas || undefined,
    diskBytes: diskBytes || undefined,
  });
}
