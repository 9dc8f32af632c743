import { LossPeerService, type NodeProbe } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { spareCandidates } from "../../storage/images/spare_candidates.ts";
import { IMAGE_HOLDERS } from "../../storage/images/spare_images.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { Ports } from "../../../runtime/network/foreign_firewalls/mod.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { probedPath, unpinnedPaths } from "../../spec/directories.ts";
import { hostPortsOf, hostPortsText, tcpPort } from "../../spec/ports.ts";
import { canBeReplaced } from "../../spec/home/replaced_mounts.ts";
import { MAX_COMPARED_PORTS, MAX_SAMPLED_NODES } from "../connectivity/own_network.ts";
import type { ProbePreconditions, Survey } from "../connectivity/survey.ts";
import { type Failure, failuresOf } from "./core/network_findings.ts";
import { liveMirrors, liveNodes, type NodeInfo, type Snapshot, type WorkloadInfo } from "./core/snapshot.ts";
import { imagesOf, mountedImages } from "../../spec/mounted_images.ts";
import { MAX_TRIED_PEERS, probeNode, type ProbeOptions } from "./own_probe.ts";

/**
 * Maximum number of nodes that are probed concurrently. In a cluster up to this size, even the check of a
 * single application probes all nodes.
 */
const MAX_PROBED = 32;
/**
 * Timeout for probing a node, in milliseconds. Longer than the probed node's own attempts to reach other
 * nodes.
 */
const PROBE_MS = 10_000;

export interface ProbesOptions extends ProbeOptions {
  nodeId: string;
  network: Pick<PeerNetwork, "client">;
  survey: Pick<Survey, "probe" | "blocks">;
}

/** Asks the nodes for the facts that gossip does not carry, and adds their responses to a snapshot. */
export class Probes {
  readonly #options: ProbesOptions;

  constructor(options: ProbesOptions) {
    this.#options = options;
  }

  /**
   * Runs the network probes, and stores the results in each node's `NodeInfo`. Returns the number of nodes
   * that were sampled for the test of the container network.
   */
  async ofCluster(
    snapshot: Snapshot,
    { triesContainer, sendsPackets, signal }: {
      triesContainer: boolean;
      sendsPackets: boolean;
      signal: AbortSignal;
    },
  ): Promise<number> {
    const { nodeId, survey } = this.#options;
    const live = liveNodes(snapshot);
    const sample = sampleOf(live, ({ id }) => id === nodeId);
    // Put the nodes that were sampled for the network check first. Each node probes the ports of the next few
    // nodes in the list, so the sampled nodes then probe each other.
    const probing = this.#probe([...new Set([...sample, ...live])], {
      workloads: snapshot.workloads,
      triesPorts: true,
      triesContainer,
      signal,
    });
    const probeOf = (id: string) => snapshot.nodes.get(id)?.probe;
    const groundwork = probing.then((): ProbePreconditions => ({
      hasAnswered: (id) => probeOf(id) !== undefined,
      hasTunnel: (from, to) =>
        probeOf(from)?.tunnelPaths.find(({ nodeId }) => nodeId === to)?.status === "up",
    }));
    const [reports] = await Promise.all([
      survey.probe(sendsPackets ? sample.map(({ id }) => id) : [], { groundwork, signal }),
      groundwork,
    ]);
    for (const node of sample) node.packets = reports.get(node.id);
    const failures = failuresOf(snapshot);
    const involved = new Set(failures.flatMap(({ from, to }) => [from, to]));
    const asked = new Set([...sample, ...[...involved].slice(0, MAX_SAMPLED_NODES)]);
    await this.#readFirewalls([...asked].filter(({ probe }) => probe !== undefined), {
      snapshot,
      failures,
      signal,
    });
    return sample.length;
  }

  /**
   * Probes the few nodes that matter for some workloads, and reads their firewalls. Sends no network probes.
   * Returns the live nodes on which the workloads depend.
   */
  async ofWorkloads(
    snapshot: Snapshot,
    { workloads, signal }: { workloads: WorkloadInfo[]; signal: AbortSignal },
  ): Promise<NodeInfo[]> {
    const live = liveNodes(snapshot);
    const volumes = workloads.flatMap(({ volumes }) => volumes);
    const needed = new Set([
      ...workloads.map(({ nodeId }) => nodeId),
      ...volumes.flatMap(({ register }) => register.voters.map(({ nodeId }) => nodeId)),
    ]);
    const used = live.filter(({ id }) => needed.has(id));
    const sample = sampleOf(live, ({ id }) => needed.has(id));
    const mounting = used.filter(({ id }) =>
      workloads.some(({ nodeId, request }) => nodeId === id && request.mounts.some(canBeReplaced))
    );
    await Promise.all([
      this.#readFirewalls(sample, { snapshot: { ...snapshot, workloads }, signal }),
      this.#probe(
        live.length <= MAX_PROBED ? live : [...new Set([...mounting, ...spareNodesOf(workloads, snapshot)])],
        {
          // Include all workloads on the affected nodes, not just this application's, because they compete
          // for capacity.
          workloads: snapshot.workloads.filter(({ nodeId }) => needed.has(nodeId)),
          triesPorts: false,
          signal,
        },
      ),
    ]);
    return used;
  }

  /** Probes the nodes that could take over the workloads of unreachable nodes. */
  async ofOutage(
    snapshot: Snapshot,
    { workloads, signal }: { workloads: readonly WorkloadInfo[]; signal: AbortSignal },
  ): Promise<void> {
    const live = liveNodes(snapshot);
    const probed = live.length <= MAX_PROBED ? live : spareNodesOf(workloads, snapshot);
    await this.#probe(probed.filter(({ life }) => life === "live"), { workloads, triesPorts: false, signal });
  }

  /**
   * Probes nodes, and stores the results in their `NodeInfo`. With `triesPorts`, each node also probes the
   * ports of the next few nodes in the list.
   */
  async #probe(
    nodes: readonly NodeInfo[],
    { workloads, triesPorts, triesContainer = false, signal }: {
      workloads: readonly WorkloadInfo[];
      triesPorts: boolean;
      triesContainer?: boolean;
      signal: AbortSignal;
    },
  ): Promise<void> {
    const { nodeId, network } = this.#options;
    const imageDigests = [
      ...new Set(workloads.flatMap(({ request }) => imagesOf(request)).map(({ imageDigest }) => imageDigest)),
    ];
    const paths = [
      ...new Set(
        workloads.flatMap(({ request }) => unpinnedPaths(request).map((path) => probedPath(request, path))),
      ),
    ].slice(
      0,
      MAX_DIRECTORIES,
    );
    const byNode = Map.groupBy(workloads, (each) => each.nodeId);
    const tried = triesPorts ? Math.min(MAX_TRIED_PEERS, nodes.length - 1) : 0;
    const calls = new Semaphore(MAX_PROBED);
    await calls.map(nodes, async (node, at) => {
      const peerIds = Array.from({ length: tried }, (_, next) => nodes[(at + next + 1) % nodes.length].id);
      const request = { paths, imageDigests, peerIds, triesContainer };
      const askedMs = Date.now();
      try {
        const { nowMs, ...probe } = node.id === nodeId
          ? await this.#probeSelf(request, signal)
          : await network.client(LossPeerService, node.id).probe(request, { signal, timeoutMs: PROBE_MS });
        // Estimate the offset of the other node's clock. That node read its clock at an unknown moment
        // during the call, so count only the amount by which its reading lies before the call's start or
        // after the call's end.
        const clockOffsetMs = Math.min(0, Number(nowMs) - askedMs) +
          Math.max(0, Number(nowMs) - Date.now());
        node.probe = { ...probe, clockOffsetMs };
        node.free = { ...node.free, memoryMib: probe.freeMemoryMib ?? node.free.memoryMib };
        for (const each of byNode.get(node.id) ?? []) {
          each.usedMemoryMib = probe.usedMemoryMib[each.state.id];
        }
      } catch (error) {
        signal.throwIfAborted();
        node.probeFailure = reasonOf(error);
      }
    }, signal);
  }

  /**
   * Probes the local node. Uses the same deadline as a call to another node, because the local runtime or
   * disk may hang.
   */
  async #probeSelf(request: Parameters<typeof probeNode>[1], signal: AbortSignal): Promise<NodeProbe> {
    using scope = new AbortScope([signal], { timeoutMs: PROBE_MS, ignoresStalls: true });
    return await untilAborted(probeNode(this.#options, request), scope.signal);
  }

  /**
   * Reads the firewalls of nodes, and stores the blocked traffic in each `NodeInfo`. `failures` is absent if
   * no probes were sent.
   */
  async #readFirewalls(
    nodes: readonly NodeInfo[],
    { snapshot, failures, signal }: {
      snapshot: Snapshot;
      failures?: readonly Failure[];
      signal: AbortSignal;
    },
  ): Promise<void> {
    const members = [...snapshot.nodes.values()].filter(({ life }) => life !== "revoked");
    const published = publishedPorts(snapshot.workloads);
    const isPressing = failures === undefined;
    // Decide whether to skip the sets of IP addresses when reading the firewalls, which is faster. They must
    // be read if ports are published: network probes cannot test access by external clients, so only these
    // sets show who can reach a port.
    const isQuick = isPressing || failures.length + published.length === 0;
    await Promise.all(nodes.map(async (node) => {
      const partners = (failures ?? []).flatMap(({ from, to }) =>
        from === node ? to : to === node ? from : []
      );
      const peerIds = [...new Set([...partners, ...members])].filter((each) => each !== node).map(({ id }) =>
        id
      );
      node.blocks = await this.#options.survey.blocks(node.id, {
        peerIds,
        published,
        isQuick,
        isPressing,
        signal,
      });
    }));
  }
}

/**
 * Returns up to {@linkcode MAX_SAMPLED_NODES} nodes: the preferred nodes first, and then others at random.
 */
function sampleOf(nodes: readonly NodeInfo[], isPreferred: (node: NodeInfo) => boolean): NodeInfo[] {
  return nodes.map((node) => ({ node, lot: Math.random() - Number(isPreferred(node)) }))
    .sort((a, b) => a.lot - b.lot).slice(0, MAX_SAMPLED_NODES).map(({ node }) => node);
}

/** Returns the ports that these workloads publish on all addresses of all nodes. */
function publishedPorts(workloads: readonly WorkloadInfo[]): Ports[] {
  const all = workloads.flatMap(({ request: { ports, publish } }) => [
    ...Object.keys(ports).map((port) => tcpPort(Number(port))),
    ...publish.map(hostPortsOf).filter(({ hostAddress }) => hostAddress === undefined),
  ]);
  return [...new Map(all.map((each) => [hostPortsText(each), each])).values()].slice(0, MAX_COMPARED_PORTS)
    .map(({ protocol, hostPort, count }) => ({ protocol, port: hostPort, lastPort: hostPort + count - 1 }));
}

/**
 * Returns the nodes that should keep the images of these workloads in advance, so that a failover needs no
 * download.
 */
function spareNodesOf(workloads: readonly WorkloadInfo[], snapshot: Snapshot): NodeInfo[] {
  const byArchitecture = Map.groupBy(liveNodes(snapshot), ({ tags }) => tags[TAG.arch]);
  const images = new Map(
    workloads.flatMap(({ hasLoadedImage, isProtected, request, nodeId }) =>
      (hasLoadedImage || isProtected ? imagesOf(request) : mountedImages(request)).map(({ imageDigest }) =>
        [imageDigest, nodeId] as const
      )
    ),
  );
  const ids = [...images].flatMap(([digest, nodeId = ""]) => {
    const able = byArchitecture.get(snapshot.nodes.get(nodeId)?.tags[TAG.arch] ?? "") ?? [];
    return new Rendezvous(able.map(({ id }) => id)).first(`image/${digest}`, IMAGE_HOLDERS);
  });
  const mirrors = workloads.flatMap(({ volumes }) => volumes)
    .flatMap(({ register }) => liveMirrors(snapshot, register)).map(({ nodeId }) => nodeId);
  const candidatesOf = spareCandidates([...snapshot.nodes.values()]);
  const live = snapshot.workloads.filter(({ nodeId = "" }) => snapshot.nodes.get(nodeId)?.life === "live");
  const users = Map.groupBy(live, ({ request }) => request.imageDigest);
  // An image has one spare, unless a second node runs the image.
  const spares = workloads.flatMap(({ request: { imageDigest: digest }, nodeId = "" }) => {
    const other = users.get(digest)?.find((each) => each.nodeId !== nodeId)?.nodeId;
    return [...other === undefined ? [] : [other], ...candidatesOf({ digest, nodeId })];
  });
  return Array.from(new Set([...ids, ...mirrors, ...spares]), (id) => snapshot.nodes.get(id)!);
}
