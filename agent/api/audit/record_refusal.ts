import type { Access } from "../guard.ts";
import type { Audit } from "./audit_log.ts";
import { NOBODY, REFUSED } from "../../rpc/audit_entry.ts";

/** Records in the audit log that a request was refused because of its token, the client's role or its limits. */
export function recordRefusal(
  audit: Pick<Audit, "refused">,
  { principal, refusal }: Access,
  { host: from, call }: { host: string; call: string | undefined },
): void {
  if (refusal?.kind === "wrong-token" || refusal?.kind === "suspended") {
    audit.refused({ who: NOBODY, from, call: "token", result: REFUSED.token });
  }
  if (principal === undefined || call === undefined) return;
  if (refusal?.kind === "role" || refusal?.kind === "limit") {
    audit.refused({ who: principal.name, from, call, result: REFUSED[refusal.kind] });
  }
}
