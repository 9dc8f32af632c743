/**
 * Derives an application's name from the name that Compose gives its project. Compose's name can be longer, and can
 * have underscores, which host names cannot.
 */

import { fnv1a } from "../../runtime/lib/text.ts";
import { printable } from "../output/mod.ts";

/** Maximum length of an application's name. Leaves room for the service's name, because host names contain both. */
const MAX_NAME_LENGTH = 40;

/** Returns the name that Compose makes of a directory's name, or of the key `name`. It can be empty. */
export function composeNameOf(text: string): string {
  return text.toLowerCase().replace(/[^a-z0-9_-]/g, "").replace(/^[_-]+/, "");
}

/** Returns the application's name for a project's name. A name that is too long is cut, and ends with a hash. */
export function normalizedName(text: string): string {
  const name = hyphenated(text);
  if (name.length <= MAX_NAME_LENGTH) return name;
  const hash = fnv1a(composeNameOf(text)).toString(16).padStart(8, "0");
  return hyphenated(`${name.slice(0, MAX_NAME_LENGTH - hash.length - 1)}-${hash}`);
}

/** Returns the name without a hash to which release 0.6.0 cut a project's name, or undefined if the name fits. */
export function formerName(text: string): string | undefined {
  const name = hyphenated(text);
  return name.length > MAX_NAME_LENGTH ? hyphenated(name.slice(0, MAX_NAME_LENGTH)) : undefined;
}

/** Validates a project's name, as the user has given it. */
export function parseProjectName(text: string): string {
  if (/^[a-z0-9]([a-z0-9_-]*[a-z0-9])?$/.test(text)) return text;
  throw new Error(
    `"${
      printable(text)
    }" is not a valid application name: use a-z, 0-9, - and _, with a letter or digit at each end`,
  );
}

/** Leaves only single hyphens, because a service's host name has `--` after the application's name. */
function hyphenated(text: string): string {
  return composeNameOf(text).replace(/[_-]+/g, "-").replace(/-$/, "");
}
