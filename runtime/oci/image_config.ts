import type { ProcessOptions } from "../contract/container_options.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";

/** Process settings in an image configuration. */
export interface ImageProcess {
  entrypoint: readonly string[];
  cmd: readonly string[];
  env: readonly string[];
  /** `user[:group]`; empty means root. */
  user: string;
  workingDir: string;
}

/**
 * Validates the `config` object of an untrusted image configuration (OCI image spec 1.1, or Docker's schema
 * 2). Throws `invalid` with the image and the field.
 */
export function parseImageConfig(image: string, config: unknown): ImageProcess {
  const fields = config ?? {};
  if (!isObject(fields)) throw invalid(image, "it is not a JSON object");
  const strings = (name: string): string[] => {
    const value = fields[name] ?? [];
    if (Array.isArray(value) && value.every((item) => typeof item === "string" && !item.includes("\0"))) {
      return value;
    }
    throw invalid(image, `${name} is not a list of strings`);
  };
  const string = (name: string): string => {
    const value = fields[name] ?? "";
    if (typeof value === "string" && !value.includes("\0")) return value;
    throw invalid(image, `${name} is not a string`);
  };
  return {
    entrypoint: entrypointOf(strings("Entrypoint")),
    cmd: strings("Cmd"),
    env: strings("Env"),
    user: string("User"),
    workingDir: string("WorkingDir"),
  };
}

/**
 * Returns an image's process settings with a request's overrides applied. As in Docker, a new entrypoint also
 * removes the image's Cmd.
 */
export function withProcessOptions(
  image: ImageProcess,
  { entrypoint, user, workingDir }: ProcessOptions = {},
): ImageProcess {
  return {
    ...image,
    ...(entrypoint !== undefined && { entrypoint: entrypointOf(entrypoint), cmd: [] }),
    ...(user !== undefined && { user }),
    ...(workingDir !== undefined && { workingDir }),
  };
}

/** Normalizes an entrypoint: a single empty string means none. */
function entrypointOf(given: readonly string[]): readonly string[] {
  return given.length === 1 && given[0] === "" ? [] : given;
}

function invalid(image: string, reason: string): RuntimeError {
  return cannot(`use configuration of image "${image}"`, "invalid", reason);
}
