import { reasonOf } from "./errors.ts";

/** Structured logger. `message` is a constant text; variable values are passed in `fields`. */
export interface Log {
  debug(message: string, fields?: Record<string, unknown>): void;
  info(message: string, fields?: Record<string, unknown>): void;
  warn(message: string, fields?: Record<string, unknown>): void;
  error(message: string, fields?: Record<string, unknown>): void;
}

/** A logger that discards all messages. */
export const silentLog: Log = { debug() {}, info() {}, warn() {}, error() {} };

/**
 * Returns handlers for a rejected promise, one for each level. A handler logs the message and the fields, and
 * adds the error as the field `reason`.
 *
 * @example
 * ```ts
 * await Promise.reject(new Error("the disk is full")).catch(onFailure(silentLog).warn("cannot save"));
 * ```
 */
export function onFailure(log: Log) {
  const at = (level: keyof Log) => (message: string, fields?: Record<string, unknown>) => (error: unknown) =>
    log[level](message, { ...fields, reason: reasonOf(error) });
  return { debug: at("debug"), warn: at("warn"), error: at("error") };
}
