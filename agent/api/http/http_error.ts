import type { ContentfulStatusCode } from "hono/utils/http-status";

/** An error that the HTTP API answers with this status, and its message as `{"error": …}`. */
export class HttpError extends Error {
  constructor(readonly status: ContentfulStatusCode, message: string, options?: ErrorOptions) {
    super(message, options);
  }
}
