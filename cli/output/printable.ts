/** Maximum length of an invalid value in an error message. */
const MAX_SHOWN = 200;

/** Sanitizes untrusted text for one line of a terminal: truncates it, and replaces control characters by `?`. */
export function printable(text: string, maxLength = MAX_SHOWN): string {
  // deno-lint-ignore no-control-regex
  return text.slice(0, maxLength).replace(/[\x00-\x1f\x7f-\x9f]/g, "?");
}
