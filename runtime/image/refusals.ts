/**
 * The errors for responses in which a registry or its token service refuses a request.
 *
 * @module
 */
import { cannot } from "../lib/errors.ts";
import { parseRetryAfter } from "../lib/retry.ts";
import type { Authorization } from "./auth.ts";
import { explanationOf } from "./explanation.ts";
import type { Reference } from "./reference.ts";
import { TransientError } from "./retry.ts";

/**
 * Returns a retryable error if a response's status indicates an overload or an outage. That includes the
 * non-standard statuses above 511 that CDNs use. `server` names the sender in the error.
 */
export async function temporaryFailure(
  response: Response,
  server: string,
): Promise<TransientError | undefined> {
  const { status, headers } = response;
  if (status < 500 && status !== 408 && status !== 429) return undefined;
  const afterMs = parseRetryAfter(headers.get("retry-after"), Date.now());
  const hint = status === 429 ? " (too many requests; a login can raise the limit)" : "";
  const message = `${server} responded with status ${status}${hint}${await explanationOf(response)}`;
  return new TransientError(message, { afterMs, isAnswer: true });
}

/**
 * Returns the error for a registry's response with a status other than 200 and 206. `path` is the requested path in the
 * repository. A `reference` without a repository means that the request only checked the credentials.
 * `authorization` is absent if the request had none.
 */
export async function refusal(
  response: Response,
  { reference, path, authorization }: {
    reference: Reference;
    path: string;
    authorization?: Authorization["kind"];
  },
): Promise<Error> {
  const { status } = response;
  const isLogin = reference.repository === "";
  const action = isLogin ? `log in to registry "${reference.registry}"` : `pull image "${reference.name}"`;
  const temporary = await temporaryFailure(response, "the registry");
  if (temporary !== undefined) return temporary;
  const explanation = await explanationOf(response);
  if (status === 401 || status === 403) {
    const reason = authorization === undefined
      ? "the registry requires credentials"
      : isLogin || authorization === "password"
      ? "the registry rejected the credentials"
      // Registries do not reveal whether the repository is missing or access is denied.
      : `the repository does not exist, or ${
        authorization === "anonymous" ? "needs a login" : "the credentials give no access to it"
      }`;
    return cannot(action, "unauthenticated", `${reason} (status ${status}${explanation})`);
  }
  if (status === 404 && !isLogin) {
    const missing = path.startsWith("manifests/") ? "such image" : path.replace("blobs/", "blob ");
    return cannot(action, "not-found", `the registry has no ${missing}${explanation}`);
  }
  const reason = `the registry responded with status ${status}${explanation}`;
  return cannot(action, "failed", reason);
}
