import type { HttpError } from "../http_error.ts";
import type { HeaderField } from "./hpack.ts";

/** gRPC status codes by HTTP status, mapped as gRPC clients do. HTTP statuses that are not listed map to UNKNOWN. */
const GRPC_STATUS: ReadonlyMap<number, number> = new Map([
  [400, 13], // gRPC status INTERNAL
  [401, 16], // gRPC status UNAUTHENTICATED
  [403, 7], // gRPC status PERMISSION_DENIED
  [404, 12], // gRPC status UNIMPLEMENTED
  [501, 12],
  [421, 14], // gRPC status UNAVAILABLE
  [429, 14],
  [502, 14],
  [503, 14],
  [504, 14],
]);
const UNKNOWN = 2;

/** Reports whether a Content-Type denotes gRPC. Excludes gRPC-Web. */
export function isGrpc(contentType: string): boolean {
  return /^application\/grpc(?![-\w])/i.test(contentType);
}

/**
 * Returns the header fields of a gRPC error response (Trailers-Only). gRPC clients show the message in such a
 * response, but would ignore the body of an HTTP error response.
 */
export function grpcFailure(error: Pick<HttpError, "status" | "message">): HeaderField[] {
  return [["content-type", "application/grpc"], ...grpcTrailers(error)];
}

/** Returns the trailers that end a gRPC response with an error. */
export function grpcTrailers({ status, message }: Pick<HttpError, "status" | "message">): HeaderField[] {
  return [
    ["grpc-status", String(GRPC_STATUS.get(status) ?? UNKNOWN)],
    ["grpc-message", encodeURI(message)],
  ];
}
