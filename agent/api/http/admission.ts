import type { AccessRule } from "../../rpc/access.ts";
import { type Audit, STARTED } from "../../rpc/audit_entry.ts";
import { MAX_UNRECORDED_MS, recordRefusal } from "../audit/record_calls.ts";
import { type AuthHeaders, authorize, type GuardPolicy, holdCall, retryHeader } from "../guard.ts";
import { HttpError } from "./http_error.ts";
import type { AppContext } from "./route.ts";

export interface Admission {
  auth: AuthHeaders;
  guard: GuardPolicy;
  audit: Audit;
  rule: AccessRule;
  /** The call's name in the audit log. Undefined for an unknown path. */
  call: string | undefined;
  /** The error for a token that is not valid, if the protocol has its own words for it. */
  wrongToken?: string;
}

/**
 * Authorizes a request, sets the variables of its context, calls `serve`, and records the outcome in the audit log.
 * Throws an `HttpError` if the request is refused.
 */
export async function admit(
  c: AppContext,
  { auth, guard, audit, rule, call, wrongToken }: Admission,
  serve: () => Promise<void>,
): Promise<void> {
  const { host } = c.env;
  const access = authorize(auth, guard, rule);
  const { principal, refusal } = access;
  recordRefusal(audit, access, { host, call });
  if (refusal?.kind === "no-token" || refusal?.kind === "wrong-token") {
    c.header("www-authenticate", "Bearer");
    throw new HttpError(401, wrongToken ?? refusal.reason);
  }
  if (refusal !== undefined) {
    for (const [name, value] of Object.entries(retryHeader(refusal))) c.header(name, value);
    throw new HttpError(refusal.kind === "limit" ? 429 : 403, refusal.reason);
  }
  if (principal !== undefined) c.env.accepted(principal.name);
  using held = new DisposableStack();
  const open = held.use(holdCall(auth, guard, principal, rule));
  c.set("client", principal);
  c.set("held", held);
  c.set("ended", open?.ended);
  c.set("signal", open === undefined ? c.env.signal : AbortSignal.any([c.env.signal, open.ended]));
  if (rule.recorded === undefined || principal === undefined || call === undefined) return await serve();
  const record = (result: string) =>
    audit.record({ who: principal.name, from: host, call, object: c.get("object"), result });
  const timer = rule.recorded.isSlow && setTimeout(record, MAX_UNRECORDED_MS, STARTED);
  await serve().finally(() => clearTimeout(timer));
  record(c.res.ok ? "ok" : String(c.res.status));
}
