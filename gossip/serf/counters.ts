/** Counters of a Serf node since its start, for metrics. */
export type SerfCounters = ReturnType<typeof newSerfCounters>;

/** Returns counters at zero. */
export function newSerfCounters() {
  return { userEvents: 0, queries: 0, queryAnswers: 0, relays: 0, limited: 0 };
}
