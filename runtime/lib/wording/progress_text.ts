/** Formats the progress of long-running volume operations, for the CLI and the dashboard. */

/** The phrase that describes each kind of volume operation. A node's name is appended to the phrase. */
const ACTIONS = {
  "backup": "backing up on",
  "backup-copy": "copying backups to",
  "backup-read": "reading a backup on",
  "upload": "uploading from",
  "restore": "restoring on",
  "conversion": "converting on",
  "catch-up": "syncing the mirror on",
  "comparison": "comparing with",
  "move": "moving to",
  "export": "exporting from",
  "import": "importing to",
} as const;

export type OperationKind = keyof typeof ACTIONS;

/** Progress of a running volume operation. The fields are those of the protobuf message `VolumeOperation`. */
export interface OperationState {
  kind: string;
  node: string;
  doneBytes: number;
  totalBytes: number;
  bytesPerSecond: number;
}

/** Returns a text such as "restoring on n1, 1.5 GiB of 200.0 GiB, 80.0 MiB/s, 43m left". Omits what is not known. */
export function operationText(state: OperationState): string {
  const { kind, node, doneBytes, totalBytes, bytesPerSecond } = state;
  const seconds = remainingSeconds(state);
  return [
    `${ACTIONS[kind as OperationKind] ?? `${kind} on`} ${node}`,
    formatBytes(doneBytes) + (totalBytes > 0 ? ` of ${formatBytes(totalBytes)}` : ""),
    `${formatBytes(bytesPerSecond)}/s`,
    ...seconds === undefined ? [] : [`${remainingText(seconds)} left`],
  ].join(", ");
}

/**
 * Estimates the remaining time of an operation from the current rate, in seconds. Returns undefined if the
 * rate is zero or the remaining amount is unknown.
 */
export function remainingSeconds(
  { doneBytes, totalBytes, bytesPerSecond }: OperationState,
): number | undefined {
  if (bytesPerSecond === 0 || totalBytes <= doneBytes) return undefined;
  return Math.ceil((totalBytes - doneBytes) / bytesPerSecond);
}

/** Formats a size: `512 B`, `1.4 MiB`. */
export function formatBytes(bytes: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let value = bytes;
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return unit === 0 ? `${value} B` : `${value.toFixed(1)} ${units[unit]}`;
}

function remainingText(seconds: number): string {
  if (seconds < 60) return `${seconds}s`;
  const minutes = Math.round(seconds / 60);
  return minutes < 60 ? `${minutes}m` : `${Math.floor(minutes / 60)}h ${minutes % 60}m`;
}
