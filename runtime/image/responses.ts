import { RuntimeError } from "../lib/errors.ts";
import type { Reference } from "./reference.ts";
import { parseRetryAfter, TransientError } from "./retry.ts";
import type { Authorization } from "./tokens.ts";

/** Returns the query string for the next page from a `Link` header (RFC 8288); undefined on the last page. */
export function nextPageOf(link: string | null): string | undefined {
  const url = /<([^>]*)>\s*;\s*rel="?next"?/.exec(link ?? "")?.[1];
  return url === undefined ? undefined : URL.parse(url, "http://registry")?.search;
}

/**
 * Returns the offset in the blob at which the response to a range request starts. This is zero if the server ignored the range and
 * sends the whole blob.
 */
export function startOf(response: Response, wanted: number, what: string): number {
  if (response.status === 200) return 0;
  const start = /^bytes (\d+)-/.exec(response.headers.get("content-range") ?? "")?.[1];
  if (start === undefined || Number(start) > wanted) {
    throw new RuntimeError("failed", `Cannot ${what}: the registry sent another range than was asked for`);
  }
  return Number(start);
}

/**
 * Returns a retryable error if a response's status denotes an overload or an outage, also the statuses above 511 of content delivery
 * networks. `server` names the sender in the error.
 */
export function temporaryFailure({ status, headers }: Response, server: string): TransientError | undefined {
  if (status < 500 && status !== 408 && status !== 429) return undefined;
  const afterMs = parseRetryAfter(headers.get("retry-after"), Date.now());
  const hint = status === 429 ? " (too many requests; a login can raise the limit)" : "";
  return new TransientError(`${server} answers with status ${status}${hint}`, { afterMs, isAnswer: true });
}

/**
 * Returns the error for a registry's response with a status other than 200 and 206. `path` is the requested path in the
 * repository. A `reference` without a repository means that the request only checked the credentials. `authorization` is absent if the
 * request had none.
 */
export function refusal(
  response: Response,
  reference: Reference,
  path: string,
  authorization?: Authorization["kind"],
): Error {
  const { status } = response;
  const isLogin = reference.repository === "";
  const what = isLogin
    ? `Cannot log in to registry "${reference.registry}"`
    : `Cannot pull image "${reference.name}"`;
  const temporary = temporaryFailure(response, "the registry");
  if (temporary !== undefined) return temporary;
  if (status === 401 || status === 403) {
    const reason = authorization === undefined
      ? "the registry wants credentials"
      : isLogin || authorization === "password"
      ? "the registry refuses the credentials"
      // Registries do not reveal which of these it is.
      : `the repository does not exist, or ${
        authorization === "anonymous" ? "needs a login" : "the credentials give no access to it"
      }`;
    return new RuntimeError("unauthenticated", `${what}: ${reason} (status ${status})`);
  }
  if (status === 404 && !isLogin) {
    return new RuntimeError(
      "not-found",
      `${what}: the registry has no ${
        path.startsWith("manifests/") ? "such image" : path.replace("blobs/", "blob ")
      }`,
    );
  }
  return new RuntimeError("failed", `${what}: the registry answers with status ${status}`);
}
