import type { Audit } from "../audit/audit_log.ts";

/** An audit log that discards all entries. */
export const NO_AUDIT: Audit = { record() {}, refused() {} };
