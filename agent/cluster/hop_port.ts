import type { Log } from "../../runtime/log.ts";
import type { HostPort } from "../config.ts";
import type { PeerCertificate } from "../peer/mod.ts";
import { type HopEnd, hopSecret } from "../proxy/mod.ts";
import { reasonOf } from "../../runtime/reason.ts";

/** Number of random ports to try if the default port is in use. */
const OTHER_PORTS = 4;

/** Options of {@linkcode HopPort}. */
export interface HopPortOptions {
  nodeId: string;
  proxy: HopEnd;
  /** Gossip address of this node. */
  gossip: HostPort;
  certificate: PeerCertificate;
  clusterKeys: () => readonly Uint8Array[];
  /** Returns the ids of the revoked nodes. */
  revoked: () => readonly string[];
  log: Log;
}

/**
 * Port on which this node's proxy accepts requests from the proxies of other nodes: the gossip port plus 1, or a free port if that
 * one is in use. A Serf tag announces the port to the members.
 */
export class HopPort {
  readonly #options: HopPortOptions;
  /** Port number; undefined until the port is open. */
  port: number | undefined;

  constructor(options: HopPortOptions) {
    this.#options = options;
  }

  /** Opens the port. If that fails, logs an error; other nodes then cannot forward requests to this node's workloads. */
  async open(): Promise<void> {
    const { gossip, log } = this.#options;
    const reasons: string[] = [];
    for (let tries = 0; tries <= OTHER_PORTS; tries++) {
      const port = tries === 0 && gossip.port < 65_535 ? gossip.port + 1 : freePort(gossip.host);
      try {
        await this.#set(port);
        this.port = port;
        return;
      } catch (error) {
        reasons.push(reasonOf(error));
      }
    }
    log.error("other nodes cannot pass requests on to this one: no port for them could be opened", {
      reasons,
    });
  }

  /**
   * Renews the secrets with which the proxies of the nodes authenticate each other. Call it after a change of the cluster keys,
   * from which the secrets are derived, and after a revocation. With `lostAddress`, also closes the connections from this address.
   */
  renew({ lostAddress }: { lostAddress?: string } = {}): void {
    const { port } = this;
    if (port === undefined) return;
    this.#set(port, lostAddress).catch((error) => {
      this.#options.log.error("cannot renew what proves membership to other proxies", {
        error: String(error),
      });
    });
  }

  #set(port: number, lostAddress?: string): Promise<void> {
    const { nodeId, proxy, gossip, certificate, clusterKeys, revoked } = this.#options;
    const keys = clusterKeys();
    return proxy.setHop({
      node: nodeId,
      certificate: { cert: certificate.certPem, key: certificate.keyPem },
      secrets: keys.length === 0 ? [hopSecret()] : keys.map(hopSecret),
      revoked: revoked(),
      lostAddress,
      bindHosts: [gossip.host],
      port,
    });
  }
}

function freePort(hostname: string): number {
  using listener = Deno.listen({ hostname, port: 0 });
  return listener.addr.port;
}
