import type { Transport } from "./link.ts";

/**
 * Returns the transport to a worker thread. The transport closes when the thread crashes, and closing the
 * transport terminates the thread.
 */
export function workerTransport(worker: Worker): Transport {
  return {
    start({ onMessage, onEnd }) {
      worker.addEventListener("message", ({ data }) => onMessage(data));
      worker.addEventListener("messageerror", () => onEnd("a message could not be read"));
      worker.addEventListener("error", (event) => {
        event.preventDefault();
        onEnd(event.message);
      });
    },
    send: (message) => worker.postMessage(message),
    close: () => worker.terminate(),
  };
}

/**
 * Returns a worker's transport to the main thread. `scope` is the worker's `self`. Closing the transport
 * crashes the worker, so that the main thread notices.
 */
export function parentTransport(scope: EventTarget & { postMessage(message: unknown): void }): Transport {
  return {
    start: ({ onMessage }) =>
      scope.addEventListener("message", (event) => onMessage((event as MessageEvent).data)),
    send: (message) => scope.postMessage(message),
    close: (reason) => reportError(new Error(reason)),
  };
}
