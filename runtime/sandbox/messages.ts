/** Checks the requests that the agent sends to a helper, and the JSON that it gets. */

import { checkExecOptions } from "../io/process_spec.ts";
import { RuntimeError } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";
import {
  type Change,
  CHANGE_TYPES,
  type Command,
  encodeJson,
  type Entry,
  MAX_PROCESS_BYTES,
  type Request,
} from "./calls.ts";
import { MAX_REQUEST_BYTES } from "./frames.ts";

export const MAX_INT32 = 2 ** 31 - 1;

export type Guard<T> = (value: unknown) => value is T;

export interface ProcessEntry extends Pick<Command, "args" | "env" | "workingDirectory"> {
  pid: number;
}

/** Returns the payload of a request. Throws `invalid`. */
export function encodeRequest(request: Request): Uint8Array {
  const require = (condition: boolean, reason: string): void => {
    if (!condition) throw new RuntimeError("invalid", reason);
  };
  const requireRange = (name: string, value: number | undefined, max: number): void =>
    require(value === undefined || within(1, max)(value), `${name} must be a whole number from 1 to ${max}`);
  const command = request.method === "start" ? request.command : undefined;
  const window = request.method === "resize" ? request.window : command?.terminal;
  // A user's directory may be relative to the user's home.
  if (command) checkExecOptions(command.user === undefined ? command : { ...command, workingDirectory: "" });
  requireRange("the timeout in milliseconds", command?.timeoutMs, MAX_INT32);
  for (const side of [window?.columns, window?.rows]) requireRange("each side of a terminal", side, 0xffff);
  if ("pid" in request) requireRange("the pid", request.pid, MAX_INT32);
  if ("signalNumber" in request) requireRange("the signal", request.signalNumber, 64);
  if ("path" in request) {
    const paths = [request.path, "destination" in request ? request.destination : "/"];
    require(paths.every((path) => /^[^\0]+$/.test(path)), "a path is empty, or has a NUL character");
    const isFile = request.method === "readFile" || request.method === "writeFile";
    require(!isFile || !request.path.endsWith("/"), "the path must end with a file's name");
  }
  const bytes = encodeJson(request);
  require(bytes.length <= MAX_REQUEST_BYTES, `the request has over ${MAX_REQUEST_BYTES} bytes`);
  return bytes;
}

const isText = (value: unknown) => typeof value === "string";
const isFlag = optional((value) => typeof value === "boolean");
const isPid = within(1, MAX_INT32);
const isSize = within(0, 2 ** 62);
const isMode = within(0, 0xffff);

export const isStart = shape({ pid: isPid, hasTerminal: isFlag });
export const isExit = shape({ exitCode: within(0, 255), isTimedOut: isFlag });
export const isWritten = shape({ path: isText });
export const isDiskSpace = shape({ usedBytes: isSize, totalBytes: isSize });
export const isWatcher = shape({ id: isText });

const hasProcessFields = shape({
  pid: isPid,
  args: arrayOf(isText),
  env: optional(arrayOf(isText)),
  workingDirectory: optional(isText),
});
export const isProcess = (value: unknown): value is ProcessEntry =>
  hasProcessFields(value) && encodeJson(value).length <= MAX_PROCESS_BYTES;

export const isEntry: Guard<Entry> = shape({
  path: isText,
  mode: isMode,
  sizeBytes: isSize,
  owner: isText,
  group: isText,
  modifiedMs: within(-8.64e15, 8.64e15),
  metadata: (value): value is Record<string, string> => isObject(value) && Object.values(value).every(isText),
  target: optional(shape({ path: isText, mode: isMode })),
});

export const isChange: Guard<Change> = shape({
  name: isText,
  type: (value): value is Change["type"] => CHANGE_TYPES.some((type) => type === value),
  entry: optional(isEntry),
});

/** Returns the guard of a message that has a part of a list. */
export function batchOf<T>(isItem: Guard<T>): Guard<{ items: T[] }> {
  return shape({ items: arrayOf(isItem) });
}

function shape<T>(guards: { [Key in keyof T]: Guard<T[Key]> }): Guard<T> {
  const fields = Object.entries<Guard<unknown>>(guards);
  return (value): value is T => isObject(value) && fields.every(([name, guard]) => guard(value[name]));
}

function arrayOf<T>(isItem: Guard<T>): Guard<T[]> {
  return (value): value is T[] => Array.isArray(value) && value.every(isItem);
}

function optional<T>(guard: Guard<T>): Guard<T | undefined> {
  return (value): value is T | undefined => value === undefined || guard(value);
}

function within(min: number, max: number): Guard<number> {
  return (value): value is number => Number.isInteger(value) && Number(value) >= min && Number(value) <= max;
}
