import { bareReason, cannot, RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";
import { excerpt } from "../lib/text.ts";
import { decodeJson } from "./calls.ts";
import { helperError, MAX_ERROR_LENGTH } from "./connection.ts";
import type { Guard } from "./messages.ts";

/** The codes that an error of the helper can have. Others would mislead the agent's callers. */
const CODES: readonly RuntimeErrorCode[] = [
  "invalid",
  "not-found",
  "already-exists",
  "denied",
  "exhausted",
  "precondition",
];

/** A frame of the helper's answer. Nothing but its size has been checked. */
export interface Part {
  kind: string;
  payload: Uint8Array;
}

/** An open call of a helper on any node. Disposal cancels the call. */
export interface Channel extends Disposable {
  parts: AsyncIterator<Part>;
  /** Kills the helper. Only the sandbox's own node can. */
  kill?(fault: string): void;
}

/** An error that the helper has reported. Its code is about a file or a process, and never about the sandbox. */
export class StepError extends RuntimeError {}

/** Reads the answer to a call, in the order that its method demands. */
export class Reply implements Disposable {
  constructor(private readonly channel: Channel, private readonly action: string) {}

  [Symbol.dispose](): void {
    this.channel[Symbol.dispose]();
  }

  /** Returns the next part, with the fields of its JSON. Throws the helper's error, and if the part has another kind. */
  async next(...kinds: ("message" | "data" | "stderr" | "end")[]): Promise<Part & { fields: object }> {
    const { value: part, done } = await this.channel.parts.next().catch((error) => {
      throw failure(this.action, error);
    });
    if (done) throw cannot(this.action, "canceled", "canceled");
    const fields = part.kind === "message" || part.kind === "end" ? fieldsOf(part) : {};
    if (isObject(fields?.error)) {
      const { code, reason } = fields.error;
      const text = typeof reason === "string" ? excerpt(reason, MAX_ERROR_LENGTH) : "it has failed";
      throw new StepError(CODES.find((each) => each === code) ?? "failed", text, { action: this.action });
    }
    if (fields === undefined || !kinds.includes(part.kind as "end")) throw this.invalid();
    return { kind: part.kind, payload: part.payload, fields };
  }

  /** Yields the remaining messages. */
  async *messages<T>(guard: Guard<T>): AsyncGenerator<T> {
    for (let part; (part = await this.next("message", "end")).kind !== "end";) {
      yield this.checked(part, guard);
    }
  }

  checked<T>({ fields }: { fields: object }, guard: Guard<T>): T {
    if (!guard(fields)) throw this.invalid();
    return fields;
  }

  /** Kills the helper, and returns the error for its answer. */
  invalid(): RuntimeError {
    const fault = "has sent an invalid answer";
    this.channel.kill?.(fault);
    return failure(this.action, helperError(fault));
  }
}

/** Returns an error as that of `action`, unless it names an action of its own. */
export function failure(action: string, cause: unknown): RuntimeError {
  if (cause instanceof RuntimeError && cause.isWhole) return cause;
  return cannot(action, cause instanceof RuntimeError ? cause.code : "failed", bareReason(cause), { cause });
}

function fieldsOf(part: Part): Record<string, unknown> | undefined {
  try {
    const value = decodeJson(part);
    return isObject(value) ? value : undefined;
  } catch {
    return undefined;
  }
}
