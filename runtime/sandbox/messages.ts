/** Checks the requests that the agent sends to a helper, and the replies that it gets. */

import { checkExecOptions } from "../io/process_spec.ts";
import { bareReason, cannot, RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";
import { excerpt } from "../lib/text.ts";
import {
  type Call,
  decodeJson,
  encodeJson,
  MAX_MESSAGE_BYTES,
  MAX_PROCESSES,
  type Request,
} from "./calls.ts";
import { type Connection, helperError, MAX_ERROR_LENGTH } from "./connection.ts";
import { type Frame, MAX_REQUEST_BYTES } from "./frames.ts";

const MAX_INT32 = 2 ** 31 - 1;
/** The codes that an error of the helper can have. Others would mislead the agent's callers. */
const CODES: readonly RuntimeErrorCode[] = ["invalid", "not-found", "denied", "exhausted", "precondition"];

export type ProcessEvent =
  | { type: "stdout" | "stderr"; data: Uint8Array }
  /** After a signal, the exit code is 128 plus the signal's number. */
  | { type: "exit"; exitCode: number; isTimedOut: boolean };

export interface ProcessEntry {
  pid: number;
  args: string[];
}

/** Returns the payload of a request. Throws `invalid`. */
export function encodeRequest(request: Request, action: string): Uint8Array {
  const require = (condition: boolean, reason: string): void => {
    if (!condition) throw cannot(action, "invalid", reason);
  };
  const requireRange = (name: string, value: number | undefined, max: number): void =>
    require(
      value === undefined || isInRange(value, 1, max),
      `${name} must be a whole number from 1 to ${max}`,
    );
  const command = request.method === "start" ? request.command : undefined;
  const window = request.method === "resize" ? request.window : command?.terminal;
  if (command) checkExecOptions(command);
  requireRange("the timeout in milliseconds", command?.timeoutMs, MAX_INT32);
  for (const side of [window?.columns, window?.rows]) requireRange("each side of a terminal", side, 0xffff);
  if ("pid" in request) requireRange("the pid", request.pid, MAX_INT32);
  if ("signalNumber" in request) requireRange("the signal", request.signalNumber, 64);
  if ("path" in request) {
    require(
      /^[^\0]*[^\0/]$/.test(request.path),
      "the path must end with a file's name, and have no NUL character",
    );
  }
  const bytes = encodeJson(request);
  require(bytes.length <= MAX_REQUEST_BYTES, `the request has over ${MAX_REQUEST_BYTES} bytes`);
  return bytes;
}

/** An open call, whose frames are read in the order that its method demands. Disposal cancels the call. */
export class Reply implements Disposable {
  readonly call: Call;
  readonly #connection: Connection;
  readonly #action: string;
  readonly #signal: AbortSignal;
  readonly #frames: AsyncGenerator<Frame>;

  constructor(
    connection: Connection,
    { request, action, signal }: { request: Uint8Array; action: string; signal: AbortSignal },
  ) {
    this.#connection = connection;
    this.#action = action;
    this.#signal = signal;
    try {
      this.call = connection.open(request);
    } catch (error) {
      throw this.#failure(error);
    }
    this.#frames = this.call.frames();
    signal.addEventListener("abort", this[Symbol.dispose]);
    if (signal.aborted) this[Symbol.dispose]();
  }

  readonly [Symbol.dispose] = (): void => this.cancel(new RuntimeError("canceled", "canceled"));

  /** Cancels the call, after which reading it throws `error`. */
  cancel(error: unknown): void {
    this.#signal.removeEventListener("abort", this[Symbol.dispose]);
    this.#connection.release(this.call, error);
  }

  async end(): Promise<void> {
    await this.#next("end");
  }

  /** Returns the next chunk of a file, or undefined at its end. */
  async data(): Promise<Uint8Array | undefined> {
    const { kind, payload } = await this.#next("data", "end");
    return kind === "data" ? payload : undefined;
  }

  async pid(): Promise<number> {
    const { pid } = (await this.#next("message")).fields;
    if (!isInRange(pid, 1, MAX_INT32)) throw this.#invalid();
    return pid;
  }

  async *events(): AsyncGenerator<ProcessEvent> {
    for (;;) {
      const { kind, payload, fields: { exitCode, isTimedOut } } = await this.#next("data", "stderr", "end");
      if (kind !== "end") yield { type: kind === "data" ? "stdout" : "stderr", data: payload };
      else if (isInRange(exitCode, 0, 255)) {
        return yield { type: "exit", exitCode, isTimedOut: isTimedOut === true };
      } else throw this.#invalid();
    }
  }

  async processes(): Promise<ProcessEntry[]> {
    const entries: ProcessEntry[] = [];
    for (;;) {
      const { kind, fields: { pid, args } } = await this.#next("message", "end");
      if (kind === "end") return entries;
      const hasArgs = Array.isArray(args) && args.every((each) => typeof each === "string");
      if (!isInRange(pid, 1, MAX_INT32) || !hasArgs || entries.length >= MAX_PROCESSES) throw this.#invalid();
      entries.push({ pid, args });
    }
  }

  /** Returns the next frame, with the fields of its JSON. Throws the helper's error, and if the frame has another kind. */
  async #next(...kinds: Frame["kind"][]): Promise<Frame & { fields: Record<string, unknown> }> {
    const { value: frame, done } = await this.#frames.next().catch((error) =>
      Promise.reject(this.#failure(error))
    );
    if (done) throw this.#failure(new RuntimeError("canceled", "canceled"));
    const fields = frame.kind === "message" || frame.kind === "end" ? fieldsOf(frame) : {};
    if (isObject(fields?.error)) {
      const { code, reason } = fields.error;
      const text = typeof reason === "string" ? excerpt(reason, MAX_ERROR_LENGTH) : "it has failed";
      throw cannot(this.#action, CODES.find((each) => each === code) ?? "failed", text);
    }
    if (fields === undefined || !kinds.includes(frame.kind)) throw this.#invalid();
    return { ...frame, fields };
  }

  #invalid(): RuntimeError {
    const fault = "has sent an invalid answer";
    this.#connection.kill(fault);
    return this.#failure(helperError(fault));
  }

  #failure(cause: unknown): RuntimeError {
    return cannot(this.#action, cause instanceof RuntimeError ? cause.code : "failed", bareReason(cause), {
      cause,
    });
  }
}

function fieldsOf(frame: Frame): Record<string, unknown> | undefined {
  try {
    const value = frame.payload.length <= MAX_MESSAGE_BYTES ? decodeJson(frame) : undefined;
    return isObject(value) ? value : undefined;
  } catch {
    return undefined;
  }
}

function isInRange(value: unknown, min: number, max: number): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= min && value <= max;
}
