import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import type { Credentials, CredentialStore } from "./auth.ts";
import type { Reference } from "./reference.ts";

/** The registry logins that all nodes of a cluster share. */
export interface SharedLogins {
  find(registry: string): Credentials | undefined;
  /**
   * Reports whether a node may try its own login for an image after the registry has rejected the shared one.
   * The node's login can have more rights, so this is false for images that a scoped API token may run.
   */
  allowsFallback(image: Reference): boolean;
}

/** The login for one attempt at a request. */
export interface Login {
  /** Called only if the registry asks for credentials. Returns undefined for anonymous access. */
  credentials(): Promise<Credentials | undefined>;
  /** Whether this is the node's login in place of a rejected shared login. */
  isFallback: boolean;
}

export interface LoginOptions {
  reference: Reference;
  /** Host whose login is used: the image's registry, or a mirror. */
  host: string;
  shared?: SharedLogins;
  own: CredentialStore;
  signal?: AbortSignal;
}

/**
 * Calls `attempt` with the cluster's login, or else with the node's own. If the cluster's login is rejected,
 * for example because it has expired, tries the node's login too. An `unauthenticated` error names the remedy.
 */
export async function withLogin<T>(attempt: (login: Login) => Promise<T>, options: LoginOptions): Promise<T> {
  const { reference, host, shared, own, signal } = options;
  const logIn = `"${commandLine`hypercore login ${host}`}"`;
  const credentials = shared?.find(host);
  if (credentials === undefined) {
    return await attempt({ credentials: () => own(host, signal), isFallback: false }).catch((error) => {
      if (!isRejection(error) || reference.repository === "") throw error;
      throw withAdvice(error, `your "docker login" is not sent to the cluster, so log in with ${logIn}`);
    });
  }
  try {
    return await attempt({ credentials: () => Promise.resolve(credentials), isFallback: false });
  } catch (rejection) {
    if (!isRejection(rejection)) throw rejection;
    const advice = `if the cluster's login has expired, renew it with ${logIn}`;
    if (!shared!.allowsFallback(reference)) {
      const reason = "the nodes' own logins are not tried, because a token with a scope may run this image";
      throw withAdvice(rejection, `${advice}; ${reason}`);
    }
    const fallback = await own(host, signal).catch((error) => {
      signal?.throwIfAborted();
      throw withAdvice(rejection, `${advice}. ${reasonOf(error)}`);
    });
    if (fallback === undefined) throw withAdvice(rejection, advice);
    return await attempt({ credentials: () => Promise.resolve(fallback), isFallback: true }).catch(
      (error) => {
        throw isRejection(error)
          ? withAdvice(rejection, `the node's own login was rejected too; ${advice}`)
          : error;
      },
    );
  }
}

/** Reports whether a registry or its token service requires credentials, or has rejected them. */
export function isRejection(error: unknown): error is RuntimeError {
  return error instanceof RuntimeError && error.code === "unauthenticated";
}

function withAdvice(rejection: RuntimeError, advice: string): RuntimeError {
  const { code, action, reason } = rejection;
  return new RuntimeError(code, `${reason}; ${advice}`, { action, cause: rejection });
}
