/** Bounds of a node's history. */

/** Age at which events and ended incidents are forgotten, milliseconds. */
export const MAX_HISTORY_AGE_MS = 30 * 86_400_000;
/** Lead over the clock from which an event is not listed by default, milliseconds. That of a wrong clock would stay the newest for years. */
export const MAX_EVENT_LEAD_MS = 86_400_000;
/** Maximum size of the file of events, bytes. Beyond it, each application keeps its newest events up to an equal share. */
export const MAX_EVENT_FILE_BYTES = 4 << 20;
/** Maximum number of ended incidents, counted once for each affected service. Beyond it, they are shared in the same way. */
export const MAX_INCIDENTS = 2_000;
/** Maximum length of a text in an event or incident, characters. The rest is cut off. */
export const MAX_HISTORY_TEXT_LENGTH = 500;
/** Maximum number of periods of a node's coverage. Beyond it, the oldest two are merged. */
export const MAX_PERIODS = 200;
/** Time after the end of an incident within which another crash or failed check continues it, milliseconds. */
export const RELAPSE_MS = 600_000;
/** Difference between two clocks that is taken for the delay of a call, and ignored; milliseconds. */
export const SAME_CLOCK_MS = 2_000;
