import { createHash, hkdfSync } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import type { HostPort } from "../../config.ts";
import type { HopEnd, HopSettings } from "../../proxy/types.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import { type PeerCertificate, pem } from "../peer/certificate.ts";
import { MAX_KEYS } from "../peer/handshake/peer_keys.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { PROXY_PREFIX, type StoredRecord } from "../records/core/record.ts";
import type { Records } from "../records/records.ts";

/**
 * How often to republish a missing proxy certificate record, and to retry a failed update of the proxy, in
 * milliseconds.
 */
const HOP_REPAIR_MS = 5_000;
/** Maximum size of a published proxy certificate, in bytes. Larger certificates are ignored. */
const MAX_PROXY_CERTIFICATE_BYTES = 1_024;
/** Number of fallback ports to try for requests between proxies if the default port is in use. */
const OTHER_PORTS = 4;
/** Start of the dynamic port range (RFC 6335), from which the fallback ports are chosen. */
const FIRST_DYNAMIC_PORT = 49_152;

export interface HopPortOptions {
  nodeId: string;
  proxy: HopEnd;
  /** Gossip address of this node. */
  gossip: HostPort;
  /** The proxy's own certificate. */
  certificate: PeerCertificate;
  clusterKeys: () => readonly Uint8Array[];
  records: Pick<Records, "get" | "list" | "put" | "listen">;
  enrolled: Pick<EnrolledNodes, "isEnforced" | "isMember" | "listen">;
  log: Log;
}

/**
 * Port on which this node's proxy accepts requests from the proxies of other nodes: the gossip port plus 1,
 * or a fallback port if that is in use. A Serf tag announces the port to the members.
 *
 * Proxies authenticate each other by their certificates. The certificates are stored as records, so that they
 * are signed by their nodes, and are available before gossip starts and while a node's agent is down.
 */
export class HopPort implements Feature {
  readonly #options: HopPortOptions;
  readonly #stack = new DisposableStack();
  readonly #updates = new SharedRuns(() => this.#update());
  /** The latest proxy certificate that each node has published, in PEM format, by node id. */
  readonly #certificates = new Map<string, string>();
  /**
   * The settings for connections between the nodes' proxies that the local proxy last accepted. Undefined
   * after a failed update.
   */
  #sent?: HopSettings;
  #lostAddress?: string;
  /** Port number; undefined until the port is open. */
  port: number | undefined;

  constructor(options: HopPortOptions) {
    this.#options = options;
  }

  /**
   * Opens the port on which this node's proxy accepts requests from other nodes' proxies. If that fails, logs
   * an error; other nodes then cannot forward requests to this node's workloads.
   */
  async open(): Promise<void> {
    const { nodeId, gossip, records, enrolled, log } = this.#options;
    for (const record of records.list(PROXY_PREFIX)) this.#read(record);
    this.#stack.defer(records.listen(PROXY_PREFIX, (record) => this.#read(record)));
    this.#stack.defer(enrolled.listen(() => this.renew()));
    const reasons: string[] = [];
    for (let tries = 0; tries <= OTHER_PORTS; tries++) {
      const port = (tries === 0 && usualHopAddress(gossip)?.port) || otherPort(nodeId, tries);
      try {
        await this.#send(this.#settings(port));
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
   * Starts publishing the proxy's certificate. This is separate from `open`, because no other node would
   * receive the record before this node has joined.
   */
  async start(): Promise<void> {
    this.#stack.use(repeat(() => {
      void this.#announce();
      if (this.#sent === undefined) this.renew();
    }, { everyMs: HOP_REPAIR_MS }));
    await this.#announce();
  }

  /**
   * Tells the proxy again which nodes are members of the cluster. Call it after a change of the cluster keys.
   * With `lostAddress`, the proxy also closes the connections from that address.
   */
  renew({ lostAddress }: { lostAddress?: string } = {}): void {
    if (this.port === undefined) return;
    this.#lostAddress = lostAddress ?? this.#lostAddress;
    this.#updates.run().catch((error) => {
      this.#sent = undefined;
      this.#options.log.error("cannot tell the proxy which nodes are members", { reason: reasonOf(error) });
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stack.dispose();
    await this.#updates.settled();
  }

  async #announce(): Promise<void> {
    const { nodeId, certificate, records, log } = this.#options;
    const key: RecordKey = `${PROXY_PREFIX}${nodeId}`;
    const record = records.get(key);
    if (record && certificateIn(record) === certificate.certPem) return;
    await records.put(key, certificate.der).catch(
      onFailure(log).warn("cannot announce the certificate of this node's proxy"),
    );
  }

  #read(record: StoredRecord): void {
    const certificate = certificateIn(record);
    if (certificate === undefined) return;
    this.#certificates.set(record.version.writer, certificate);
    this.renew();
  }

  async #update(): Promise<void> {
    const settings = this.#settings(this.port!);
    const lostAddress = this.#lostAddress;
    this.#lostAddress = undefined;
    if (lostAddress !== undefined) await this.#send({ ...settings, lostAddress });
    else if (!isDeepStrictEqual(settings, this.#sent)) await this.#send(settings);
  }

  async #send(settings: HopSettings): Promise<void> {
    await this.#options.proxy.setHop(settings);
    this.#sent = settings;
  }

  #settings(port: number): HopSettings {
    const { nodeId, gossip, certificate, clusterKeys, enrolled } = this.#options;
    const members = this.#certificates.entries().filter(([id]) => id !== nodeId && enrolled.isMember(id));
    return {
      node: nodeId,
      certificate: { cert: certificate.certPem, key: certificate.keyPem },
      keys: enrolled.isEnforced ? [] : clusterKeys().slice(0, MAX_KEYS).map(forwardingKey),
      members: Object.fromEntries(members),
      bindHosts: [gossip.host],
      port,
    };
  }
}

/**
 * Returns the proxy certificate in a record, in PEM format. Returns undefined unless the record was written
 * by the node that the certificate belongs to.
 */
function certificateIn({ key, version, value }: StoredRecord): string | undefined {
  if (!value?.length || value.length > MAX_PROXY_CERTIFICATE_BYTES) return undefined;
  return key === PROXY_PREFIX + version.writer ? pem("CERTIFICATE", value) : undefined;
}

/**
 * Derives a key for {@linkcode HopSettings.keys} from a gossip key with HKDF (RFC 5869). The gossip key
 * cannot be recovered from the result.
 */
export function forwardingKey(gossipKey: Uint8Array): string {
  return new Uint8Array(hkdfSync("sha256", gossipKey, new Uint8Array(), "hypercore forwarding 1", 32))
    .toHex();
}

/**
 * Returns the default address at which a node's proxy accepts forwarded requests, given the node's gossip
 * address.
 */
export function usualHopAddress(gossip: HostPort | undefined): HostPort | undefined {
  return gossip && gossip.port < 65_535 ? { host: gossip.host, port: gossip.port + 1 } : undefined;
}

/**
 * Returns a fallback port on which this node's proxy accepts forwarded requests. It is derived from the node
 * id, so a restarted agent picks the same one. A proxy that has outlived the previous agent then keeps
 * listening where the other nodes expect it.
 */
function otherPort(nodeId: string, index: number): number {
  const drawn = createHash("sha256").update(`${nodeId} ${index}`).digest().readUint16BE();
  return FIRST_DYNAMIC_PORT + drawn % (65_536 - FIRST_DYNAMIC_PORT);
}
