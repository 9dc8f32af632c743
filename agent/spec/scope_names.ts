/** The text of a token's scope: patterns of the form `NAME` or `NAME-*`, separated by commas. */

import { isWorkloadName } from "./mod.ts";
import { poolOfMember } from "./pool_members.ts";

/** Reports whether a text consists of valid patterns. */
export function hasScopeSyntax(text: string): boolean {
  return text.split(",").every((each) => isWorkloadName(each.replace(/-\*$/, "")));
}

/** Reports whether a scope includes the name of an application or workload. A member counts as its pool. */
export function scopeCovers(scope: string, given: string): boolean {
  const name = poolOfMember(given) ?? given;
  return scope.split(",").some((each) =>
    each.endsWith("*") ? name.startsWith(each.slice(0, -1)) : name === each
  );
}

/** Reports whether `outer` includes all names of `inner`. An empty `inner` has no limit, so no scope contains it. */
export function scopeContains(outer: string, inner: string): boolean {
  return inner.split(",").every((pattern) => scopeCovers(outer, pattern));
}

/** Reports whether two scopes have a name in common. */
export function scopesOverlap(a: string, b: string): boolean {
  return patternsIn(a, b).length > 0 || patternsIn(b, a).length > 0;
}

/** Returns a text that is the same for all scopes that include the same names. */
export function scopeKey(scope: string): string {
  const patterns = [...new Set(scope.split(","))].sort();
  return patterns.filter((each) => !patterns.some((other) => other !== each && scopeCovers(other, each)))
    .join(",");
}

/** Returns the patterns of `inner` whose names are all in `outer`. */
function patternsIn(inner: string, outer: string): string[] {
  return inner.split(",").filter((pattern) => scopeCovers(outer, pattern));
}
