/**
 * Returns a signal that aborts where this process would otherwise end at once. Without the clean-up, a waiting volume would block each
 * `sync` of this machine.
 */
export function stopSignal(): AbortSignal {
  const stop = new AbortController();
  for (const name of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    Deno.addSignalListener(name, () => stop.abort(name));
  }
  addEventListener("unhandledrejection", (event) => {
    event.preventDefault();
    stop.abort(event.reason);
  });
  return stop.signal;
}
