/** Reads the rules of scopes, which agent/api/tokens/ writes. */

import { create, fromBinary } from "@bufbuild/protobuf";
import { type ScopeRules, ScopeRulesSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { scopeCovers, scopeKey } from "../../spec/scope_names.ts";
import type { Records } from "../records/records.ts";
import { storedTokens } from "./token_records.ts";

export const SCOPE_PREFIX = "scope/";

type Store = Pick<Records, "list" | "read">;

/** Returns the rules of every scope. */
export function storedScopes(records: Store): ScopeRules[] {
  const stored = records.list(SCOPE_PREFIX).flatMap((record) =>
    records.read(record, (value) => fromBinary(ScopeRulesSchema, value)) ?? []
  );
  const scopes = new Map(stored.map((rules) => [rules.scope, rules]));
  for (const { scope, limits } of storedTokens(records)) {
    if (scope === "") continue;
    scopes.getOrInsert(scopeKey(scope), create(ScopeRulesSchema, { scope: scopeKey(scope), limits }));
  }
  return [...scopes.values()];
}

/** Returns the rules of the scopes that include an application or single workload. All of them apply. */
export function scopesOf(records: Store, name: string): ScopeRules[] {
  return storedScopes(records).filter(({ scope }) => scopeCovers(scope, name));
}
