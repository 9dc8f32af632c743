import type { ScopeRules } from "../../../../proto/gen/hypercore/v1/token_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { firstOf } from "../../../../runtime/lib/wording/repeats.ts";
import type { Records } from "../../../cluster/records/records.ts";
import { scopesOf, storedScopes } from "../../../cluster/secrets/scope_records.ts";
import type { Finding } from "./finding.ts";

const MAX_NAMED_SCOPES = 20;

/** The rules that a new scope has, each with the flag that gives it to an existing scope. */
const PROTECTIONS = [
  {
    topic: "containment",
    isIn: (rules: ScopeRules) => rules.isContained,
    lack: "the workloads of these scopes can reach private addresses",
    verb: "contain",
    flags: ["--contained"],
  },
  {
    topic: "scope-disk",
    isIn: (rules: ScopeRules) => rules.hasDiskShare || Boolean(rules.limits?.diskBytes),
    lack: "these scopes have no disk limit",
    verb: "limit",
    flags: ["--disk", "SIZE"],
  },
] as const;

/** Returns notes about the scopes that lack a protection. They are no warnings, because many are a team's own pipeline. */
export function scopeFindings(records: Pick<Records, "list" | "read">): Finding[] {
  return PROTECTIONS.flatMap(({ topic, isIn, lack, verb, flags }): Finding[] => {
    const scopes = storedScopes(records).map(({ scope }) => scope)
      .filter((scope) => !scope.split(",").every((pattern) => scopesOf(records, pattern).some(isIn))).sort();
    if (scopes.length === 0) return [];
    const names = firstOf(scopes.map((scope) => `"${scope}"`), MAX_NAMED_SCOPES);
    const example = scopes.length === 1 ? scopes[0] : "SCOPE";
    const command = commandLine`hypercore token update --scope ${example} ${flags}`;
    const text = `${lack}: ${names}. To ${verb} a scope that belongs to a stranger, run "${command}"`;
    return [{ status: "ok", isNote: true, topic, subject: "cluster", text, remedy: "" }];
  });
}
