/**
 * Label with the name of a container's application. The container may mount the host paths that are allowed
 * for that application.
 */
export const APPLICATION_LABEL = "hypercore.application";

/** Returns the application of a container; undefined if it has none. */
export function applicationByLabels(labels: Readonly<Record<string, string>> = {}): string | undefined {
  return labels[APPLICATION_LABEL];
}
