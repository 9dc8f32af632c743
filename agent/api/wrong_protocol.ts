import type { DescMethod } from "@bufbuild/protobuf";
import { callName } from "../rpc/access.ts";
import { isPlainStream } from "./plain_streams.ts";

/**
 * Checks whether a method can be called with a request's content type and major HTTP version. If not, returns
 * an error that says what to do instead; otherwise undefined. The Connect library would reject such a request
 * with a bare status and no explanation. `instead` comes from the method's `MethodRule`.
 */
export function wrongProtocol(
  method: DescMethod,
  { httpVersion, isSupported, instead }: {
    httpVersion: number;
    /** Whether the Connect library accepts the request's content type for this method. */
    isSupported: boolean;
    instead?: string;
  },
): { status: 415 | 505; message: string } | undefined {
  const isStream = method.methodKind !== "unary";
  const needsHttp2 = method.methodKind === "bidi_streaming";
  if (isSupported && (httpVersion > 1 || !needsHttp2)) return undefined;
  if (!isStream) {
    const message =
      "Cannot read the request body: send content-type application/json (or proto, grpc, grpc-web)";
    return { status: 415, message };
  }
  if (isPlainStream(method)) {
    const message = "Cannot read the request body: send content-type application/json, without compression";
    return { status: 415, message };
  }
  const client = `a gRPC or Connect client${needsHttp2 ? " over HTTP/2" : ""}`;
  const remedy = instead === undefined
    ? "there is no equivalent call with plain JSON"
    : `with plain HTTP, use ${instead}`;
  return {
    status: isSupported ? 505 : 415,
    message: `Cannot handle "${callName(method)}": it is a stream, which needs ${client}; ${remedy}`,
  };
}
