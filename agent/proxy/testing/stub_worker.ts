import type { Call } from "../rpc/link.ts";

/** A worker that only records and answers calls. */
export class StubWorker extends EventTarget {
  readonly requests: string[] = [];
  isTerminated = false;

  /** `respond` returns the result of a call, an Error for a failed call, or undefined for no reply. */
  constructor(private readonly respond: (call: Call) => unknown) {
    super();
  }

  postMessage(call: Call): void {
    this.requests.push(call.method);
    const result = this.respond(call);
    if (result === undefined) return;
    const outcome = result instanceof Error ? { error: result.message } : { result };
    this.dispatchEvent(new MessageEvent("message", { data: { id: call.id, ...outcome } }));
  }

  crash(): void {
    this.dispatchEvent(new ErrorEvent("error", { message: "crash" }));
  }

  terminate(): void {
    this.isTerminated = true;
  }
}
