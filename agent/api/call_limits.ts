import type { OpenCalls } from "./open_calls.ts";
import type { AccessRule } from "../rpc/access.ts";
import { type NewEntry, REFUSED } from "../rpc/audit_entry.ts";
import { ANYONE, LOCAL, type Principal } from "../rpc/principal.ts";
import { TokenBuckets } from "../../runtime/lib/token_buckets.ts";

/**
 * Maximum size of a request message, in bytes. Large enough for an image chunk, and for a spawn request with
 * environment variables of the maximum total size. A larger message is rejected with `resource_exhausted` or
 * HTTP 413.
 */
export const MAX_MESSAGE_BYTES = 4 << 20;
/** Maximum number of objects in a request, such as services and mounts. A request with more gets `resource_exhausted`. */
export const MAX_REQUEST_OBJECTS = 32_768;
/**
 * Maximum number of values in a request. It is twice the number of variables that an application's services can
 * have. A request with more gets `resource_exhausted`.
 */
export const MAX_REQUEST_VALUES = 262_144;
/** Maximum burst of calls that one token can make on a node. Further calls get `resource_exhausted`. */
export const MAX_CALL_BURST = 2_000;
/** Sustained rate of a token's calls on a node, per second. Further calls get `resource_exhausted`. */
export const MAX_CALL_RATE = 200;
/** Number of steps in sandboxes that count as one call. A program takes a step for each of its files. */
export const STEPS_PER_CALL = 10;
/** Maximum burst of one token's audit entries on a node. Further audited calls get `resource_exhausted`. */
export const MAX_RECORDED_BURST = 1_250;
/** The part of that burst which commands and file transfers cannot use, so that the token can still stop a workload. */
export const RESERVED_FOR_CHANGES = 250;
/**
 * Sustained rate of one token's audit entries on a node, per second. The low rate keeps a token from quickly
 * pushing its older entries out of the audit log. Further audited calls get `resource_exhausted`.
 */
export const MAX_RECORDED_RATE = 1;
/**
 * Maximum number of concurrent calls of one token on a node. This is below the limit on streams per
 * connection to another node, and below the limit on event readers, so one token cannot exhaust either.
 * Further calls get `resource_exhausted`.
 */
export const MAX_OPEN_CALLS = 192;

/** Why a call exceeds a token's limits, and when to repeat it. */
export interface RateRefusal {
  reason: string;
  retryAfterSeconds: number;
}

/** Limits the calls of each API token on this node. The token in the data directory has no limits. */
export class CallLimits {
  readonly #all = new TokenBuckets(MAX_CALL_BURST, MAX_CALL_RATE);
  readonly #recorded = new TokenBuckets(MAX_RECORDED_BURST, MAX_RECORDED_RATE);
  readonly #open: Pick<OpenCalls, "countOf">;
  readonly #nowMs: () => number;

  /**
   * Creates the rate limits for API calls. `open` counts each token's open calls. `nowMs` returns monotonic
   * time, in milliseconds.
   */
  constructor(open: Pick<OpenCalls, "countOf">, nowMs = () => performance.now()) {
    this.#open = open;
    this.#nowMs = nowMs;
  }

  /** Counts an API call against the rate limits of the client's token. Returns a refusal if it exceeds one. */
  admit(
    { name }: Principal,
    rule: Pick<AccessRule, "recorded" | "entersWorkload" | "isStep">,
  ): RateRefusal | undefined {
    if (name === LOCAL.name || name === ANYONE.name) return undefined;
    const refusal = (reason: string, waitMs = 1_000): RateRefusal => {
      const retryAfterSeconds = Math.ceil(waitMs / 1_000);
      const remedy = `try again in ${retryAfterSeconds} s`;
      return {
        reason: `Cannot handle the request: the token "${name}" ${reason}; ${remedy}`,
        retryAfterSeconds,
      };
    };
    const nowMs = this.#nowMs();
    if (!rule.isStep && this.#open.countOf(name) >= MAX_OPEN_CALLS) {
      return refusal(`has ${MAX_OPEN_CALLS} open calls`);
    }
    const use = { cost: rule.isStep ? 1 / STEPS_PER_CALL : 1, nowMs };
    if (this.#all.dueMs(name, use) > nowMs) {
      return refusal(`makes more than ${MAX_CALL_RATE / use.cost} calls per second`);
    }
    this.#all.charge(name, use);
    const cost = rule.entersWorkload ? 1 + RESERVED_FOR_CHANGES : 1;
    const waitMs = this.#recorded.dueMs(name, { cost, nowMs }) - nowMs;
    if (rule.recorded === undefined || waitMs <= 0) return undefined;
    return refusal(`causes more than ${MAX_RECORDED_RATE * 60} entries in the audit log per minute`, waitMs);
  }

  /** Counts an audit entry against its token's limit. Calls that were already admitted may overdraw the limit. */
  countEntry({ who, via, result }: NewEntry): void {
    if (via !== undefined || result === REFUSED.limit) return;
    this.#recorded.charge(who, { cost: 1, nowMs: this.#nowMs() });
  }
}
