/** What the handlers of the HTTP port have in common. */

import { Buffer } from "node:buffer";
import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import type { Context } from "hono";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { parseStrictJson } from "../../../runtime/lib/json.ts";
import type { Principal } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import { ACCESS_LOST } from "../guard.ts";
import { requestFromJson } from "../request_json.ts";
import { HttpError } from "./http_error.ts";
import type { Operation, QueryParameter } from "./openapi.ts";

/** Maximum size of a request body, in bytes. A larger body is rejected with 413. */
export const MAX_BODY_BYTES = 1 << 20;

/** Context that the server attaches to each request (Hono bindings). */
export interface Bindings {
  /** IP address of the client. */
  host: string;
  /** Aborts if the client disconnects before the end of the response. */
  signal: AbortSignal;
  /**
   * Called with the name of the client's token once the client is authorized. Not called for paths that need
   * no token.
   */
  accepted: (name: string) => void;
  /** The request's body. Reading it here is cheaper than from a web stream. */
  body: AsyncIterable<Uint8Array>;
  /** Closes the connection, so that the client does not take the response for complete. */
  cut: () => void;
  /** Sends a body with status 200 at once, which is cheaper than a web stream. The handler must return the result. */
  send: (bytes: Uint8Array, headers: Record<string, string>) => Response;
}

export interface Env {
  Bindings: Bindings;
  Variables: {
    /** The authorized client; absent on paths that need no token. */
    client?: Principal;
    /** The objects that the client may see and change. */
    scope: Scope | undefined;
    /** Aborts if the client disconnects or loses access. */
    signal: AbortSignal;
    /** Aborts if the client's token or login becomes invalid. Absent if that cannot happen. */
    ended?: AbortSignal;
    /**
     * Keeps the request registered as an open call of the client until the handler returns. A handler that
     * streams can take over the registration with `move()`.
     */
    held: DisposableStack;
    /** Token with which a browser logs in. */
    token?: string;
    /** Id or name of the object of the request, such as a workload, for the audit log. */
    object?: string;
  };
}

export type AppContext = Context<Env>;

/** A path of the HTTP API with its handler. */
export interface Route<Options> extends Operation {
  handle(c: AppContext, options: Options): Response | Promise<Response>;
}

export const PATH: QueryParameter = {
  name: "path",
  description: "Absolute path in the workload",
  example: "/tmp/hello.txt",
  required: true,
  schema: { type: "string" },
};

/**
 * Reads a request's body as the JSON of a message. With `mayBeEmpty`, no body stands for the empty message.
 * `prepare` can change the JSON, or throw an Error with the reason to reject it.
 */
export async function readRequest<Schema extends DescMessage>(
  c: AppContext,
  schema: Schema,
  { mayBeEmpty = false, prepare = (json: unknown): unknown => json } = {},
): Promise<MessageShape<Schema>> {
  const body = await readBody(c);
  if (c.get("ended")?.aborted) throw new HttpError(401, ACCESS_LOST);
  try {
    return requestFromJson(schema, prepare(mayBeEmpty && body.length === 0 ? {} : parseStrictJson(body)));
  } catch (error) {
    throw new HttpError(400, `Cannot read the request body: ${reasonOf(error)}`);
  }
}

async function readBody(c: AppContext): Promise<Uint8Array> {
  const tooLarge = () => new HttpError(413, `Cannot read the request body: at most ${MAX_BODY_BYTES} bytes`);
  if (Number(c.req.header("content-length") ?? 0) > MAX_BODY_BYTES) throw tooLarge();
  const chunks: Uint8Array[] = [];
  let length = 0;
  try {
    for await (const chunk of c.env.body) {
      length += chunk.length;
      if (length > MAX_BODY_BYTES) throw tooLarge();
      chunks.push(chunk);
    }
  } catch (error) {
    if (error instanceof HttpError) throw error;
    throw new HttpError(400, "Cannot read the request body: the client disconnected");
  }
  return Buffer.concat(chunks);
}
