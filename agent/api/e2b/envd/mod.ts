import type { OpenSandbox } from "../../../sandboxes/calls/mod.ts";
import { HttpError } from "../../http/http_error.ts";
import type { AppContext } from "../../http/route.ts";
import { lackOfCall } from "../lacks.ts";

/** The version of envd whose behaviour we have. The SDKs choose their requests by it. */
export const ENVD_VERSION = "0.6.4";

/** Serves an authorized call into a sandbox that runs. */
export function serveEnvd(c: AppContext, _sandbox: OpenSandbox): Response | Promise<Response> {
  if (c.req.path === "/health") return c.body(null, 204);
  throw new HttpError(501, `Cannot serve the call: ${lackOfCall(c.req.path)}`);
}
