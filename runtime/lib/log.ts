/** Structured logger. `message` is a constant text; variable values are passed in `fields`. */
export interface Log {
  debug(message: string, fields?: Record<string, unknown>): void;
  info(message: string, fields?: Record<string, unknown>): void;
  warn(message: string, fields?: Record<string, unknown>): void;
  error(message: string, fields?: Record<string, unknown>): void;
}

/** A logger that discards all messages. */
export const silentLog: Log = { debug() {}, info() {}, warn() {}, error() {} };
