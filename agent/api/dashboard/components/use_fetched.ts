import { useEffect, useRef, useState } from "preact/hooks";
import { reasonOf } from "../api.ts";

/** Minimum interval between two calls from the same component to the agent, in milliseconds. */
const PAUSE_MS = 1_000;

export interface Fetched<T> {
  /** Response to the latest successful call; absent before the first one. */
  value?: T;
  problem?: string;
}

/**
 * Hook that calls the agent when the component is mounted, and again whenever `version` changes. Derive `version` from the cluster
 * state that affects the response.
 */
export function useFetched<T>(call: (signal: AbortSignal) => Promise<T>, version: unknown): Fetched<T> {
  const [fetched, setFetched] = useState<Fetched<T>>({});
  const lastMs = useRef(-PAUSE_MS);
  useEffect(() => {
    const abort = new AbortController();
    const timer = setTimeout(async () => {
      lastMs.current = performance.now();
      try {
        setFetched({ value: await call(abort.signal) });
      } catch (error) {
        if (!abort.signal.aborted) setFetched(({ value }) => ({ value, problem: reasonOf(error) }));
      }
    }, Math.max(0, lastMs.current + PAUSE_MS - performance.now()));
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [version]);
  return fetched;
}

/** Hook that returns a version for {@linkcode useFetched} that changes at an interval while the page is visible. */
export function usePeriod(intervalMs: number): number {
  const [period, setPeriod] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setPeriod((before) => document.hidden ? before : before + 1), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return period;
}
