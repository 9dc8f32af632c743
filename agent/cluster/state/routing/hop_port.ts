import { createHash, hkdfSync } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import type { Log } from "../../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../../runtime/lib/shared_runs.ts";
import { everyTick } from "../../../../runtime/lib/ticks.ts";
import type { HostPort } from "../../../config.ts";
import type { HopEnd, HopSettings } from "../../../proxy/types.ts";
import type { Feature } from "../../../rpc/mod.ts";
import type { EnrolledNodes } from "../../members/enrolled_nodes.ts";
import { type PeerCertificate, pem } from "../../peer/certificate.ts";
import { MAX_KEYS } from "../../peer/handshake/peer_keys.ts";
import { PROXY_PREFIX, type StoredRecord } from "../../records/core/record.ts";
import type { Records } from "../../records/records.ts";

/** Interval at which a lost announcement or a failed update of the proxy is repeated, milliseconds. */
const HOP_REPAIR_MS = 5_000;
/** Maximum size of an announced certificate, bytes. Larger ones are ignored. */
const MAX_PROXY_CERTIFICATE_BYTES = 1_024;
/** Number of other ports to try if the default port is in use. */
const OTHER_PORTS = 4;
/** They are among the dynamic ports (RFC 6335), which begin here. */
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
 * Port on which this node's proxy accepts requests from the proxies of other nodes: the gossip port plus 1, or a free port if that
 * one is in use. A Serf tag announces the port to the members.
 *
 * Proxies know each other by their certificates. These are records, so that they are signed by their nodes, and known before gossip
 * and while a node's agent is away.
 */
export class HopPort implements Feature {
  readonly #options: HopPortOptions;
  readonly #stack = new DisposableStack();
  readonly #updates = new SharedRuns(() => this.#update());
  /** The last certificate that each node has announced itself, PEM. */
  readonly #certificates = new Map<string, string>();
  /** What the proxy has last accepted; undefined after a failure. */
  #sent?: HopSettings;
  #lostAddress?: string;
  /** Port number; undefined until the port is open. */
  port: number | undefined;

  constructor(options: HopPortOptions) {
    this.#options = options;
  }

  /** Opens the port. If that fails, logs an error; other nodes then cannot forward requests to this node's workloads. */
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

  /** Announces the proxy's certificate. Before the node has joined, nobody would hear it. */
  async start(): Promise<void> {
    this.#stack.use(everyTick(HOP_REPAIR_MS, () => {
      void this.#announce();
      if (this.#sent === undefined) this.renew();
    }));
    await this.#announce();
  }

  /** Updates the proxy. Call it after a change of the cluster keys. With `lostAddress`, also closes the connections from this address. */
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
    const key = PROXY_PREFIX + nodeId;
    const record = records.get(key);
    if (record && certificateIn(record) === certificate.certPem) return;
    await records.put(key, certificate.der).catch((error) =>
      log.warn("cannot announce the certificate of this node's proxy", { reason: reasonOf(error) })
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

/** Returns the certificate in a record, PEM; undefined unless its own node has written it. */
function certificateIn({ key, version, value }: StoredRecord): string | undefined {
  if (!value?.length || value.length > MAX_PROXY_CERTIFICATE_BYTES) return undefined;
  return key === PROXY_PREFIX + version.writer ? pem("CERTIFICATE", value) : undefined;
}

/** Derives one of {@linkcode HopSettings.keys} (RFC 5869). The gossip key cannot be computed from it. */
export function forwardingKey(gossipKey: Uint8Array): string {
  return new Uint8Array(hkdfSync("sha256", gossipKey, new Uint8Array(), "hypercore forwarding 1", 32))
    .toHex();
}

/** Returns where the proxy of a node with this gossip address listens, unless that port was in use. */
export function usualHopAddress(gossip: HostPort | undefined): HostPort | undefined {
  return gossip && gossip.port < 65_535 ? { host: gossip.host, port: gossip.port + 1 } : undefined;
}

/** Returns the same port to each agent of a node, so that an adopted proxy keeps the one to which the others forward. */
function otherPort(nodeId: string, index: number): number {
  const drawn = createHash("sha256").update(`${nodeId} ${index}`).digest().readUint16BE();
  return FIRST_DYNAMIC_PORT + drawn % (65_536 - FIRST_DYNAMIC_PORT);
}
