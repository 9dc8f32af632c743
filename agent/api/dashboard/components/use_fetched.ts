import { useEffect, useRef, useState } from "preact/hooks";
import { isDenied, isUnreachable, reasonOf } from "../api.ts";

/**
 * Minimum interval between two calls that the same dashboard component makes to the agent, in milliseconds.
 */
const PAUSE_MS = 1_000;
/** Delay before a call that did not reach the agent is repeated, milliseconds. */
const RETRY_MS = 3_000;
/** Timeout of the dashboard's calls to the agent, in milliseconds. */
const TIMEOUT_MS = 60_000;

export interface Fetched<T> {
  /** Response to the latest successful call; absent before the first one. */
  value?: T;
  problem?: string;
  /** Whether the call failed because the token does not permit it. */
  isDenied?: boolean;
}

/**
 * Hook that calls the agent when the component is mounted, and again whenever `version` changes. Derive
 * `version` from the cluster state that affects the response. A call in progress is never cancelled by a new
 * version, because during an outage the version can change faster than the agent responds.
 */
export function useFetched<T>(call: (signal: AbortSignal) => Promise<T>, version: unknown): Fetched<T> {
  const [fetched, setFetched] = useState<Fetched<T>>({});
  const state = useRef({ call, isDue: false, isBusy: false, abort: new AbortController() }).current;
  state.call = call;
  useEffect(() => () => state.abort.abort(), []);
  useEffect(() => {
    const { signal } = state.abort;
    const work = async () => {
      state.isBusy = true;
      while (state.isDue && !signal.aborted) {
        state.isDue = false;
        let pause = delay(PAUSE_MS);
        try {
          setFetched({ value: await state.call(AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)])) });
        } catch (error) {
          if (signal.aborted) return;
          setFetched(({ value }) => ({ value, problem: reasonOf(error), isDenied: isDenied(error) }));
          if (isUnreachable(error)) [state.isDue, pause] = [true, delay(RETRY_MS)];
        }
        await pause;
      }
      state.isBusy = false;
    };
    state.isDue = true;
    if (!state.isBusy) void work();
  }, [version]);
  return fetched;
}

function delay(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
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
