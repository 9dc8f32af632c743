/** Label with the application of a container, whose allowed folders it may mount. */
export const APPLICATION_LABEL = "hypercore.application";

/** Returns the application of a container; undefined if it has none. */
export function applicationByLabels(labels: Readonly<Record<string, string>> = {}): string | undefined {
  return labels[APPLICATION_LABEL];
}
