/**
 * The id by which clients know a sandbox. It has the form of a UUID: the 12 digits of the workload's id, and then a
 * secret of 20 digits. The secret is random, and only the sandbox's node stores it. A key of the cluster would not
 * do, because a rotation would change the ids of running sandboxes.
 */

import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";

const SECRET_BYTES = 10;
const ID = /^([0-9a-f]{8})-([0-9a-f]{4})-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$/;

/** A claimed member of a pool. `id` is the workload's id. */
interface Claimed {
  id: string;
  claim: { secret: string };
}

export function newSecret(): string {
  return crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toHex();
}

export function sandboxId({ id, claim }: Claimed): string {
  return `${id}${claim.secret}`.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** Returns the workload's id in a sandbox's id. Throws `invalid` if the text is no such id. */
export function workloadIdOf(id: string): string {
  const match = ID.exec(id);
  if (match !== null) return match[1] + match[2];
  const reason = "its id must be the UUID that its creation has returned, in lower case";
  throw cannot(`find sandbox "${id.slice(0, 64)}"`, "invalid", reason);
}

/** Returns the error for a sandbox that does not exist, or that the client may not know of. It omits the secret. */
export function noSandbox(id: string): RuntimeError {
  const reason = "it has been deleted, has expired or has exited, or this token has no access to it";
  return cannot(`find sandbox "${workloadIdOf(id)}"`, "not-found", reason);
}
