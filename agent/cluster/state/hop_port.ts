import { createHash } from "node:crypto";
import type { Log } from "../../../runtime/lib/log.ts";
import type { HostPort } from "../../config.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import type { IdentityProver } from "../peer/handshake/transcript.ts";
import { hopProver, type PeerCertificate, PeerKeys } from "../peer/mod.ts";
import type { HopEnd, HopProver, HopSettings } from "../../proxy/mod.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

/** Number of random ports to try if the default port is in use. */
const OTHER_PORTS = 4;

export interface HopPortOptions {
  nodeId: string;
  proxy: HopEnd;
  /** Gossip address of this node. */
  gossip: HostPort;
  certificate: PeerCertificate;
  clusterKeys: () => readonly Uint8Array[];
  identity: IdentityProver;
  enrolled: Pick<EnrolledNodes, "isEnforced" | "isMember" | "becomesMember" | "denied">;
  log: Log;
}

/**
 * Port on which this node's proxy accepts requests from the proxies of other nodes: the gossip port plus 1, or a free port if that
 * one is in use. A Serf tag announces the port to the members.
 */
export class HopPort {
  readonly #options: HopPortOptions;
  readonly #prover: HopProver;
  /** Ids of the enrolled nodes that have connected. One that a revoked node enrolled can lose its membership without a revocation. */
  readonly #admitted = new Set<string>();
  /** What the proxy was last told about the members, as JSON. */
  #sent = "";
  /** Port number; undefined until the port is open. */
  port: number | undefined;

  constructor(options: HopPortOptions) {
    this.#options = options;
    const { nodeId, clusterKeys, identity, enrolled } = options;
    const admit = async (id: string) => {
      const isMember = await enrolled.becomesMember(id);
      if (isMember && enrolled.isEnforced) this.#admitted.add(id);
      return isMember;
    };
    this.#prover = hopProver({ nodeId, keys: new PeerKeys(clusterKeys), identity, admit });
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
    log.error("cannot open a proxy port for other nodes, so they cannot forward requests to this one", {
      reasons,
    });
  }

  /**
   * Ends the connections with nodes that are no longer members. Call it after a change of the members or the cluster keys.
   * With `lostAddress`, also closes the connections from this address.
   */
  renew({ lostAddress }: { lostAddress?: string } = {}): void {
    const { port } = this;
    if (port === undefined) return;
    if (lostAddress === undefined && this.#sent === JSON.stringify(this.#membership())) return;
    this.#set(port, lostAddress).catch((error) => {
      this.#sent = "";
      this.#options.log.error("cannot tell the proxy which nodes are members", {
        error: String(error),
      });
    });
  }

  #set(port: number, lostAddress?: string): Promise<void> {
    const { proxy, gossip, certificate } = this.#options;
    const membership = this.#membership();
    this.#sent = JSON.stringify(membership);
    return proxy.setHop({
      ...membership,
      prover: this.#prover,
      certificate: { cert: certificate.certPem, key: certificate.keyPem },
      lostAddress,
      bindHosts: [gossip.host],
      port,
    });
  }

  #membership(): Pick<HopSettings, "keysId" | "revoked"> {
    const { clusterKeys, enrolled } = this.#options;
    const former = [...this.#admitted].filter((id) => !enrolled.isMember(id));
    const keysId = enrolled.isEnforced ? undefined : digestOf(clusterKeys());
    return { keysId, revoked: [...new Set([...enrolled.denied, ...former])] };
  }
}

function digestOf(keys: readonly Uint8Array[]): string {
  return keys.reduce((hash, key) => hash.update(key), createHash("sha256")).digest("hex");
}

function freePort(hostname: string): number {
  using listener = Deno.listen({ hostname, port: 0 });
  return listener.addr.port;
}
