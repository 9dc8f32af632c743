import { create, type MessageInitShape } from "@bufbuild/protobuf";
// @ts-types="@types/dns-packet"
import dnsPacket from "dns-packet";
import {
  type ProbeResult,
  ProbeResultSchema,
  type ProbeTargets,
} from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import type { PortProber, PortState, PortTarget } from "../../../runtime/network/probe/port_prober.ts";
import { PROBE_PORT, type ProbeNetwork } from "../../../runtime/network/probe/probe_network.ts";
import { MAX_PROBED_PORTS } from "./probe_targets.ts";

const DNS_PORT = 53;
/**
 * A DNS query that every name server can answer without asking another server, so that it also works without
 * internet access.
 */
const QUERY = new Uint8Array(dnsPacket.encode({
  type: "query",
  flags: dnsPacket.RECURSION_DESIRED,
  questions: [{ type: "A", name: "localhost" }],
}));

export interface NodeProbesOptions {
  prober: Pick<PortProber, "probe">;
  /** The test network from which to probe as a workload would. Absent if it could not be created. */
  network?: ProbeNetwork;
  signal: AbortSignal;
}

type Line = MessageInitShape<typeof ProbeResultSchema>;

/**
 * The network probes that this node sends for one run of `hypercore check`. They run concurrently. An
 * inconclusive probe yields no result.
 */
export class NodeProbes {
  readonly #options: NodeProbesOptions;

  constructor(options: NodeProbesOptions) {
    this.#options = options;
  }

  /**
   * Tests whether workloads on this node can reach the node's DNS server, a service's virtual address, and
   * the given published ports.
   */
  async ofOwnNetwork(publishedPorts: readonly number[]): Promise<ProbeResult[]> {
    const { network } = this.#options;
    if (network === undefined) return [];
    const { gateway: host, virtualAddress } = network;
    return (await Promise.all([
      this.#expect({ need: "names" }, { host, port: DNS_PORT, datagram: QUERY }, network),
      this.#expect({ need: "names" }, { host, port: DNS_PORT }, network),
      this.#expect({ need: "services" }, { host: virtualAddress, port: PROBE_PORT }, network),
      ...publishedPorts.slice(0, MAX_PROBED_PORTS).map(async (port) =>
        publishedResult({ need: "forwarding", port }, await this.#probe({ host, port }, network))
      ),
    ])).flat();
  }

  /** Probes the test listeners that another node has opened for this check at the address `host`. */
  async ofNode(
    { nodeId, address, mirrorPorts, publishedPorts }: ProbeTargets,
    host: string,
  ): Promise<ProbeResult[]> {
    const { network } = this.#options;
    const probes = [
      ...mirrorPorts.slice(0, 2).map((port) => this.#expect({ need: "mirrors", nodeId }, { host, port })),
      ...publishedPorts.slice(0, MAX_PROBED_PORTS).map(async (port) => {
        // Probe the port both from the host and from the test network that stands in for a workload. If only
        // the test network gets no response, the fault is in the workloads' network and not at the port.
        const states = await Promise.all([
          this.#probe({ host, port }),
          network && this.#probe({ host, port }, network),
        ]);
        return publishedResult(
          { need: "published", nodeId, port },
          states.includes("open") ? "open" : states[0],
        );
      }),
    ];
    if (network !== undefined && address !== "") {
      probes.push(this.#expect({ need: "remote", nodeId }, { host: address, port: PROBE_PORT }, network));
    }
    return (await Promise.all(probes)).flat();
  }

  /**
   * Queries external name servers from the node. The first server that responds is then queried from the test
   * network, which checks that workloads can reach the outside.
   */
  async ofNameServers(hosts: readonly string[]): Promise<ProbeResult[]> {
    const { network } = this.#options;
    const line = { protocol: "udp", port: DNS_PORT };
    const query = (host: string) => ({ host, port: DNS_PORT, datagram: QUERY });
    const answered = new AbortController();
    const { signal } = answered;
    const states = await Promise.all(hosts.map(async (host) => {
      const state = await this.#probe(query(host), { signal }).catch((error) => {
        if (!signal.aborted) throw error;
      });
      if (state === "open") answered.abort();
      return state;
    }));
    const working = hosts[states.indexOf("open")];
    if (working === undefined) {
      // Report only the name servers that time out, which suggests a firewall. If there is no route or
      // nothing listens at the address, the machine simply has no name server, which is not a fault of the
      // cluster's network.
      const silent = hosts.filter((_, at) => states[at] === "silent");
      return silent.length === 0 ? [] : [resultOf({ ...line, need: "resolver", hosts: silent })];
    }
    const inside = network === undefined ? "unroutable" : await this.#probe(query(working), network);
    const outside = resultOf({ ...line, need: "outside", hosts: [working], hasPassed: inside === "open" });
    return [
      resultOf({ ...line, need: "resolver", hasPassed: true }),
      ...inside === "unroutable" ? [] : [outside],
    ];
  }

  /**
   * Probes a port that is known to be open, to test the network path to it. The test passes if the port
   * responds.
   */
  async #expect(line: Line, target: PortTarget, from?: ProbeNetwork): Promise<ProbeResult[]> {
    const state = await this.#probe(target, { netnsPath: from?.netnsPath, insists: true });
    const protocol = target.datagram ? "udp" : "tcp";
    return [resultOf({ ...line, protocol, port: target.port, hasPassed: state === "open" })];
  }

  #probe(
    target: PortTarget,
    { netnsPath, insists, signal }: { netnsPath?: string; insists?: boolean; signal?: AbortSignal } = {},
  ): Promise<PortState> {
    const { prober, signal: ending } = this.#options;
    return prober.probe(target, {
      netnsPath,
      insists,
      signal: signal ? AbortSignal.any([signal, ending]) : ending,
    });
  }
}

/**
 * Converts the probe of a published port into a result. A refused connection is inconclusive, because the
 * workload may have just stopped.
 */
function publishedResult(line: Line, state: PortState): ProbeResult[] {
  if (state !== "open" && state !== "silent") return [];
  return [resultOf({ ...line, protocol: "tcp", hasPassed: state === "open" })];
}

function resultOf(line: Line): ProbeResult {
  return create(ProbeResultSchema, line);
}
