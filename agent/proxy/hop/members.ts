import type { HopCredentials, HopSettings } from "../types.ts";
import type { HopPeer } from "./handshake.ts";

/** Maximum time that a handshake waits for the certificate of a node, which may have just joined, in milliseconds. */
export const NEW_MEMBER_WAIT_MS = 2_000;

/**
 * The credentials with which a worker authenticates connections between proxies: this node's own credentials,
 * and the certificates of the other members' proxies.
 */
export class HopMembers {
  /**
   * The credentials with which this node's proxy authenticates itself to other proxies. Absent until the
   * agent has sent them.
   */
  own?: HopCredentials;
  #certificates: ReadonlyMap<string, string> = new Map();
  /**
   * The handshakes that are waiting for a node's certificate. Maps the function that resumes each handshake
   * to the node's id.
   */
  readonly #waiting = new Map<() => void, string>();

  set({ members, ...own }: HopCredentials & Pick<HopSettings, "members">): void {
    this.own = own;
    this.#certificates = new Map(Object.entries(members));
    for (const [end, node] of this.#waiting) if (this.#certificates.has(node)) end();
  }

  /**
   * Reports whether the node at the other end of a proxy-to-proxy connection is still a cluster member, and
   * still has the certificate with which it was authenticated.
   */
  has({ node, cert }: HopPeer): boolean {
    return this.#certificates.get(node) === cert;
  }

  /** Returns the certificate of a member's proxy, PEM; undefined if none is known within {@linkcode NEW_MEMBER_WAIT_MS}. */
  readonly certificateOf = async (node: string): Promise<string | undefined> => {
    if (!this.#certificates.has(node)) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, NEW_MEMBER_WAIT_MS);
      this.#waiting.set(resolve, node);
      await promise;
      clearTimeout(timer);
      this.#waiting.delete(resolve);
    }
    return this.#certificates.get(node);
  };
}
