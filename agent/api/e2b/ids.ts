/** E2B's id of a sandbox is ours without its hyphens, because a hyphen ends the port in a sandbox's host name. */

import { cannot } from "../../../runtime/lib/errors.ts";
import { excerpt } from "../../../runtime/lib/text.ts";

export function toE2bId(id: string): string {
  return id.replaceAll("-", "");
}

/** Throws `not-found` for a text that is no id, as E2B does. */
export function fromE2bId(text: string): string {
  const parts = /^([0-9a-f]{8})([0-9a-f]{4})([0-9a-f]{4})([0-9a-f]{4})([0-9a-f]{12})$/.exec(text);
  if (parts !== null) return parts.slice(1).join("-");
  throw cannot(`find sandbox "${excerpt(text, 64)}"`, "not-found", "an id has 32 hexadecimal digits");
}
