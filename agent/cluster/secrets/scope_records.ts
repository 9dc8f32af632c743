/**
 * Reads the rules of scopes, which agent/api/tokens/ writes. Release 0.6.0 keeps limits in the tokens, so a scope's
 * limits are the strictest of its record and its valid tokens. Callers must not change the returned rules.
 */

import { create, fromBinary } from "@bufbuild/protobuf";
import {
  type ScopeRules,
  ScopeRulesSchema,
  type TokenLimits,
  TokenLimitsSchema,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { scopeKey } from "../../spec/scope_names.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import type { StoredRecord } from "../records/core/record.ts";
import type { Records, RecordStore } from "../records/records.ts";
import { isExpired, storedTokens, TOKEN_PREFIX } from "./token_records.ts";
import { poolOfMember } from "../../spec/pool_members.ts";

export const SCOPE_PREFIX = "scope/";
/** Maximum number of scopes in the cluster, including those whose tokens are gone. */
export const MAX_SCOPES = 20_000;

/** With `changeCount`, the rules are decoded only after a change. */
type Store = Pick<Records, "list" | "read"> & Partial<Pick<RecordStore, "changeCount">>;

interface Index {
  changeCount?: number;
  /** When the next token with limits expires. */
  untilMs: number;
  all: ScopeRules[];
  byPattern: Map<string, ScopeRules[]>;
}

const INDEXES = new WeakMap<Store, Index>();

/** Returns the key of a scope's record. A scope can be longer than a key. */
export function scopeRecordKey(scope: string): RecordKey {
  return `${SCOPE_PREFIX}${sha256Hex(scopeKey(scope)).slice(0, 32)}`;
}

/** Returns the rules of every scope. */
export function storedScopes(records: Store, nowMs: number = Date.now()): ScopeRules[] {
  return [...indexOf(records, nowMs).all];
}

/**
 * Returns the rules of the scopes that include an application or single workload, or all names of a pattern.
 * All of them apply. A member counts as its pool.
 */
export function scopesOf(records: Store, given: string, nowMs: number = Date.now()): ScopeRules[] {
  const name = poolOfMember(given) ?? given;
  const { byPattern } = indexOf(records, nowMs);
  const wildcards = Array.from(name.matchAll(/-/g), ({ index }) => `${name.slice(0, index)}-*`);
  return [...new Set([name, ...wildcards].flatMap((pattern) => byPattern.get(pattern) ?? []))];
}

/** Returns the rules of exactly this scope; undefined if it has neither a record nor a token. */
export function rulesOfScope(records: Store, scope: string, nowMs?: number): ScopeRules | undefined {
  const key = scopeKey(scope);
  return scopesOf(records, key.split(",")[0], nowMs).find((rules) => rules.scope === key);
}

/** Decodes the record of a scope; undefined if it is absent, removed or damaged. */
export function rulesIn(
  records: Pick<Records, "read">,
  record: StoredRecord | undefined,
): ScopeRules | undefined {
  return record?.value && records.read(record, (value) => fromBinary(ScopeRulesSchema, value));
}

function indexOf(records: Store, nowMs: number): Index {
  const changeCount = records.changeCount?.(SCOPE_PREFIX, TOKEN_PREFIX);
  const known = INDEXES.get(records);
  if (changeCount !== undefined && known?.changeCount === changeCount && nowMs < known.untilMs) return known;
  const stored = records.list(SCOPE_PREFIX).flatMap((record) => rulesIn(records, record) ?? []);
  const scopes = new Map(stored.map((rules) => [rules.scope, rules]));
  let untilMs = Infinity;
  for (const token of storedTokens(records).filter(({ scope }) => scope !== "")) {
    const scope = scopeKey(token.scope);
    const rules = scopes.getOrInsertComputed(scope, () => create(ScopeRulesSchema, { scope }));
    if (token.limits === undefined || isExpired(token, nowMs)) continue;
    rules.limits = strictest(token.limits, rules.limits);
    untilMs = Math.min(untilMs, Number(token.expiresAtMs) || Infinity);
  }
  const index: Index = { changeCount, untilMs, all: [...scopes.values()], byPattern: new Map() };
  for (const rules of index.all) {
    for (const pattern of rules.scope.split(",")) index.byPattern.getOrInsert(pattern, []).push(rules);
  }
  INDEXES.set(records, index);
  return index;
}

function strictest(a: TokenLimits, b: TokenLimits | undefined): TokenLimits {
  const lower = <T extends number | bigint>(x?: T, y?: T): T | undefined => x && y && y < x ? y : x || y;
  return create(TokenLimitsSchema, {
    cpus: lower(a.cpus, b?.cpus),
    memoryBytes: lower(a.memoryBytes, b?.memoryBytes),
    replicas: lower(a.replicas, b?.replicas),
    diskBytes: lower(a.diskBytes, b?.diskBytes),
  });
}
