/** Reports whether a variable configures Hypercore itself. Such variables can contain the API token, so no project gets them. */
export function isOwnVariable(name: string): boolean {
  return name.startsWith("HYPERCORE_");
}
