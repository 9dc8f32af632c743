import { RuntimeError } from "../lib/errors.ts";

/** Reports whether a container id can be a file name, a namespace name and a CNI container id (specification 1.0.0, section 2). */
export function isValidId(id: string): boolean {
  return /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/.test(id);
}

/** Throws `invalid` unless {@linkcode isValidId} accepts the id. */
export function checkId(id: string): void {
  if (isValidId(id)) return;
  throw new RuntimeError("invalid", `Cannot use network id "${id.slice(0, 64)}": it is not a plain name`);
}
