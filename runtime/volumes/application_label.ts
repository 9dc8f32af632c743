import { applicationOf, LOG_OWNER_LABEL, parseLogOwner } from "../io/log_owner.ts";

/** Label with the application of a container, whose allowed folders it may mount. */
export const APPLICATION_LABEL = "hypercore.application";

/** Returns the application of a container; undefined if it has none. Replicas of version 0.2.0 name it only as the owner of their log. */
export function applicationByLabels(labels: Readonly<Record<string, string>> = {}): string | undefined {
  return labels[APPLICATION_LABEL] ?? applicationOf(parseLogOwner(labels[LOG_OWNER_LABEL]));
}
