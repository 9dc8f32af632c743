/** Limits of a node's history. */

/** Age at which events and finished incidents are deleted, in milliseconds. */
export const MAX_HISTORY_AGE_MS = 30 * 86_400_000;
/**
 * Events that are more than this far in the future are not listed by default, in milliseconds. An event
 * recorded with a wrong clock would otherwise stay the newest for years.
 */
export const MAX_EVENT_LEAD_MS = 86_400_000;
/**
 * Maximum size of the event file, in bytes. When the file is full, each application gets an equal share and
 * keeps its newest events.
 */
export const MAX_EVENT_FILE_BYTES = 4 << 20;
/**
 * Maximum number of finished incidents, counted once for each affected service. At the limit, each
 * application gets an equal share and keeps its newest incidents.
 */
export const MAX_INCIDENTS = 2_000;
/** Maximum length of a text in an event or incident, in characters. Longer texts are truncated. */
export const MAX_HISTORY_TEXT_LENGTH = 500;
/**
 * Maximum number of periods in the list that says how completely a node has observed the cluster over time.
 * If there are more, the oldest two are merged.
 */
export const MAX_PERIODS = 200;
/**
 * If another crash or failed health check occurs within this time after an incident has ended, it continues
 * that incident. In milliseconds.
 */
export const RELAPSE_MS = 600_000;
/** Clock differences between nodes below this are attributed to call latency and ignored, in milliseconds. */
export const SAME_CLOCK_MS = 2_000;
