import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { firstOf } from "../../../../runtime/lib/wording/repeats.ts";
import type { Records } from "../../../cluster/records/records.ts";
import { scopesOf, storedScopes } from "../../../cluster/secrets/scope_records.ts";
import type { Finding } from "./finding.ts";

const MAX_NAMED_SCOPES = 20;

/** Returns a note about the scopes that are not contained. It is no warning, because many are a team's own pipeline. */
export function containmentFindings(records: Pick<Records, "list" | "read">): Finding[] {
  const isContained = (pattern: string) => scopesOf(records, pattern).some((rules) => rules.isContained);
  const scopes = storedScopes(records).map(({ scope }) => scope)
    .filter((scope) => !scope.split(",").every(isContained)).sort();
  if (scopes.length === 0) return [];
  const names = firstOf(scopes.map((scope) => `"${scope}"`), MAX_NAMED_SCOPES);
  const command = commandLine`hypercore token update --scope ${
    scopes.length === 1 ? scopes[0] : "SCOPE"
  } --contained`;
  const text = `the workloads of these scopes can reach private addresses: ${names}. ` +
    `To contain a scope that belongs to a stranger, run "${command}"`;
  return [{ status: "ok", isNote: true, topic: "containment", subject: "cluster", text, remedy: "" }];
}
