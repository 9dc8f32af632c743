/** Returns a name, or throws an Error if it was not UTF-8. Deno can neither open nor create such a file. */
export function requireUtf8(name: string): string {
  if (!name.includes("\uFFFD")) return name;
  throw new Error('a name is not UTF-8; rename the file, or use "hypercore cp" with "-" and your own tar');
}
