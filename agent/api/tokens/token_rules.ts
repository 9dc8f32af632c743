/** Validates the properties of API tokens. The functions throw an Error with the reason. */

import type { ApiToken } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { type Grants, isRole } from "../../rpc/principal.ts";
import { scopeKey, scopesOverlap } from "../../spec/scope_names.ts";
import { isScope, parseGrants } from "../scope.ts";

export const TOKEN_NAME = /^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$/;
/** Reserved token names. The audit log uses them for clients without a named token. */
export const RESERVED = ["local", "anyone"];
/** Maximum lifetime of a token, in milliseconds. */
export const MAX_TOKEN_TTL_MS = 10 * 365 * 86_400_000;

/** The properties of a token that an update can change. */
export interface Rights extends Partial<Grants> {
  /** Whether the token may use the secrets, backups and volume exports in its scope. */
  managesData?: boolean;
}

export function checkNewToken(
  { name, role, scope, ttlMs, readsLogs }: Pick<ApiToken, "name" | "role" | "scope"> & {
    ttlMs: number;
    readsLogs?: boolean;
  },
): void {
  if (!TOKEN_NAME.test(name)) {
    throw new Error("a name has 1 to 64 letters, digits and . _ @ -, and starts with a letter or digit");
  }
  if (RESERVED.includes(name)) throw new Error("this name is reserved");
  if (!isRole(role)) throw new Error(`unknown role "${role.slice(0, 40)}"; use read, operate or admin`);
  if (scope !== "" && !isScope(scope)) {
    const remedy = "use a name such as shop, a pattern such as 'shop-*', or both with a comma";
    throw new Error(`"${scope.slice(0, 64)}" is not a valid scope; ${remedy}`);
  }
  if (scope !== "" && role === "admin") throw new Error("an admin cannot be limited to workloads");
  if (readsLogs && role !== "read") {
    throw new Error(`--logs (reads_logs) is for the role read; the role ${role} can read logs without it`);
  }
  if (ttlMs > MAX_TOKEN_TTL_MS) {
    throw new Error(`it must expire within ${MAX_TOKEN_TTL_MS / 86_400_000} days`);
  }
}

/** Returns the rights of a token with this scope and role, normalized. */
export function parseRights(
  { scope, role, managesData = false, ...given }: Rights & Pick<ApiToken, "scope" | "role">,
): Pick<ApiToken, keyof Rights> {
  const grants = parseGrants(given);
  if (scope === "" && Object.values(grants).flat().length > 0) {
    throw new Error("only a token with a scope is limited to domains, ports and images");
  }
  if (managesData && (scope === "" || role !== "operate")) {
    throw new Error("--data (manages_data) is for a token with a scope and the role operate");
  }
  return { ...grants, managesData };
}

/** Rejects a scope that shares names with that of another token, unless both scopes are equal. */
export function checkOverlap(scope: string, others: readonly ApiToken[]): void {
  const other = others.find((each) =>
    each.scope !== "" && scopesOverlap(each.scope, scope) && scopeKey(each.scope) !== scopeKey(scope)
  );
  if (other === undefined) return;
  throw new Error(
    `the scope "${scope}" overlaps the scope "${other.scope}" of the token "${other.name}", so both could ` +
      "use the same workloads; choose another scope, or confirm with --allow-overlap (allows_overlap)",
  );
}
