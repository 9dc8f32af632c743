/** The responses for a preview that cannot be served. E2B's clients compare their status and message. */

import { HttpError, Undelivered } from "../http_error.ts";
import { HTTPS_PORT } from "../limits.ts";

const NOT_FOUND = "The sandbox was not found";

/** The request first waits briefly, because the route of a sandbox that was just claimed may be on its way. */
export function unknownSandbox(workloadId: string): Undelivered {
  return new Undelivered(502, NOT_FOUND, {
    hop: "no-sandbox",
    retry: { hostPort: HTTPS_PORT, workload: workloadId, reason: "refused" },
    details: { sandboxId: workloadId },
  });
}

/** The sandbox is paused, or has ended. */
export function stoppedSandbox(sandboxId: string): HttpError {
  return new HttpError(502, NOT_FOUND, { details: { sandboxId } });
}

export function closedPort(sandboxId: string, port: number): HttpError {
  return new HttpError(502, "The sandbox is running but port is not open", { details: { sandboxId, port } });
}
