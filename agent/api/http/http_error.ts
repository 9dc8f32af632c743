import type { ContentfulStatusCode } from "hono/utils/http-status";

/** An error that the HTTP API sends with the given status and the body `{"error": message}`. */
export class HttpError extends Error {
  constructor(readonly status: ContentfulStatusCode, message: string, options?: ErrorOptions) {
    super(message, options);
  }
}
