/**
 * The calls into one sandbox, which E2B serves with a program named envd: the Connect services of processes.ts and
 * filesystem.ts, and the transfers of files.ts. The sandbox's helper does the work.
 */

import type { Log } from "../../../../runtime/lib/log.ts";
import { excerpt } from "../../../../runtime/lib/text.ts";
import type { Steps } from "../../../../runtime/sandbox/steps.ts";
import { HttpError } from "../../http/http_error.ts";
import type { AppContext } from "../../http/route.ts";
import { lackOfCall } from "../lacks.ts";
import { serveMethod } from "./connect.ts";
import { unlessGone } from "./errors.ts";
import { download, upload } from "./files.ts";
import { FILESYSTEM } from "./filesystem.ts";
import { PROCESSES } from "./processes.ts";

export { unlessGone };

/** The version of envd whose behaviour we have. The SDKs choose their requests by it, and test for no later version. */
export const ENVD_VERSION = "0.6.4";

const METHODS = new Map([...PROCESSES, ...FILESYSTEM]);

/** Serves an authorized call into a sandbox that runs. */
export async function serveEnvd(
  c: AppContext,
  { steps, log }: { steps: Steps; log: Log },
): Promise<Response> {
  const line = `${c.req.method === "HEAD" ? "GET" : c.req.method} ${c.req.path}`;
  const method = METHODS.get(line);
  if (method !== undefined) return await serveMethod(c, { method, steps, log });
  if (line === "GET /health") return c.body(null, 204);
  if (line === "GET /files") return await download(c, steps).catch(unlessGone);
  if (line === "POST /files") return await upload(c, steps).catch(unlessGone);
  throw new HttpError(501, `Cannot handle ${excerpt(line, 128)}: ${lackOfCall(c.req.path)}`);
}
