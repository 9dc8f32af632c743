import type { Io } from "../io.ts";

/** The cause and the remedy for a command that has no token although its variable is set. */
export const EMPTY_TOKEN =
  "HYPERCORE_TOKEN is set, but empty; in CI, check that the secret exists and that this job may read it";

/** Whether `HYPERCORE_TOKEN` is set without a value, which is what CI systems make of a missing secret. */
export function hasEmptyToken(io: Pick<Io, "env">): boolean {
  return io.env("HYPERCORE_TOKEN")?.trim() === "";
}
