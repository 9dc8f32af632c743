import { create } from "@bufbuild/protobuf";
import { machineAddresses, usableAddresses } from "../../../gossip/mod.ts";
import {
  LossPeerService,
  type NodeProbe,
  NodeProbeSchema,
  type ProbeRequest,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { Allowlist, splitEntry } from "../../../runtime/access/allowlist.ts";
import { type DiskLevel, diskLevelOf, RESOURCES } from "../../../runtime/kernel/disk_level.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { removablePackages } from "../../../runtime/machine/host_packages.ts";
import { AbortScope, nextTurn, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { findSources } from "../../../runtime/volumes/node_paths.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { AppInventory } from "../../apps/inventory/mod.ts";
import type { AppHomeNodes } from "../../apps/home_node/app_home_nodes.ts";
import type { HomeNodeRecords } from "../../storage/volumes/home_node_records.ts";
import {
  absenceFinding,
  formerHomeNodeFinding,
  homeNodeFindings,
  keptDataFinding,
} from "./core/home_node_findings.ts";
import type { AppStates } from "../../apps/status/app_states.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { Restic } from "../../storage/backups/restic.ts";
import { OldResticError } from "../../storage/backups/restic_version.ts";
import type { ContainerTrial } from "../trial/mod.ts";
import { reportedInstance } from "../../cluster/core/reported_instance.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { ClusterConfig } from "../../config.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { Images } from "../../storage/images/images.ts";
import { spareCandidates } from "../../storage/images/spare_candidates.ts";
import { IMAGE_HOLDERS } from "../../storage/images/spare_images.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterPolicies } from "../../scheduling/placement/cluster_policies.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { DomainNetwork } from "../../network/certificates/domain_check.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Ports } from "../../../runtime/network/firewall/mod.ts";
import { isForVisitors } from "../../../runtime/network/firewall/visitors.ts";
import type { PortProber, PortTarget } from "../../../runtime/network/probe/port_prober.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { probedPath, unpinnedPaths } from "../../spec/directories.ts";
import { isNearlyUsedUp, type LimitUse } from "../../spec/limits.ts";
import { hostPortsOf, hostPortsText, tcpPort } from "../../spec/ports.ts";
import { canBeReplaced } from "../../spec/home/replaced_mounts.ts";
import { MAX_COMPARED_PORTS, MAX_SAMPLED_NODES } from "../connectivity/own_network.ts";
import type { ProbePreconditions, Survey } from "../connectivity/survey.ts";
import { type AllAnswers, allAnswers } from "./core/answers.ts";
import { withCauses } from "./core/causes.ts";
import { degradedFindings, downFindings, withDown } from "./core/down_findings.ts";
import { type DomainAddresses, ingressFindings } from "./core/ingress_findings.ts";
import { type Finding, identityOf } from "./core/finding.ts";
import { missingFindings } from "./core/missing_findings.ts";
import { moveFindings } from "./core/move_findings.ts";
import { mountFindings } from "./core/mount_findings.ts";
import { type Failure, failuresOf, firewallFindings } from "./core/network_findings.ts";
import { closedPortFindings, intendedDrops } from "./core/ports/closed_ports.ts";
import {
  compareFindings,
  nodeFinding,
  ownerFindings,
  ownerOf,
  problemsOf,
  strandedFindings,
} from "./core/findings.ts";
import { Forecast, type PredictedOutcome } from "./core/forecast.ts";
import { withOutage } from "./list/outage_findings.ts";
import type { ProbedFindings } from "./list/probed_findings.ts";
import type { AppState } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Outage, outageOf, strandedWorkloads } from "./core/outage.ts";
import { liveMirrors, type NodeInfo, type Snapshot, type WorkloadInfo } from "./core/snapshot.ts";
import { privateUrlFindings, settingFindings } from "./core/setting_findings.ts";
import { visitorFindings } from "./core/visitor_findings.ts";
import { quarantineFindings, renewalFindings, scheduleFindings } from "./core/maintenance_findings.ts";
import type { UnconfirmedRecords } from "../admin/unconfirmed_records.ts";
import type { Certificates } from "../../network/certificates/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { PublishedPorts } from "../../network/ports/mod.ts";
import type { Settings } from "../settings/mod.ts";
import { domainsOf, resolveDomains } from "./domain_addresses.ts";
import { addRefusals, type RefusalsOptions } from "./refusals.ts";
import { type InsecureNode, openAccessFindings } from "./core/open_access.ts";
import type { Snapshots } from "./snapshots.ts";
import { imagesOf, mountedImages } from "../../spec/mounted_images.ts";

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
/**
 * How long the probe of a node waits for the test container that shows whether the node can run containers,
 * in milliseconds. If the container takes longer, a later check gets the result.
 */
const TRIAL_WAIT_MS = 5_000;

/**
 * Maximum number of pairs of workload and node for which one `hypercore check` evaluates whether the node's
 * policy would admit the workload.
 */
export const MAX_JUDGED = 5_000_000;
/** Maximum number of members whose ports one node probes. */
const MAX_TRIED_PEERS = 4;
/** Maximum number of addresses that a node reports. */
const MAX_OWN_ADDRESSES = 64;

export interface ClusterCheckOptions extends ProbeOptions {
  nodeId: string;
  snapshots: Snapshots;
  /** The node's insecure settings, for reporting them. Absent unless this node runs with `--insecure`. */
  insecure?: InsecureNode;
  probed: Pick<ProbedFindings, "set" | "needsTrials">;
  apps: Pick<AppStore, "names">;
  appStates: Pick<AppStates, "list">;
  inventory: Pick<AppInventory, "down">;
  appHomes: Pick<AppHomeNodes, "of" | "absences" | "checkoutCommand">;
  homes: Pick<HomeNodeRecords, "nodes" | "former">;
  core: Pick<ClusterCore, "list">;
  policies: Pick<ClusterPolicies, "judges">;
  eligibility: RefusalsOptions["eligibility"];
  network: Pick<PeerNetwork, "client">;
  survey: Pick<Survey, "probe" | "blocks">;
  domainNetwork: Pick<DomainNetwork, "resolve">;
  settings: Pick<Settings, "differing">;
  certificates: Pick<Certificates, "statuses">;
  schedules: Pick<ScheduleRecords, "list" | "lastRun">;
  unconfirmed: Pick<UnconfirmedRecords, "list">;
}

/** The results of a health check, and the cluster state from which they were derived. */
export interface CheckResult {
  snapshot: Snapshot;
  applications: readonly AppState[];
  findings: Finding[];
}

/**
 * The result of a check: the summary (is everything running, was data lost, how old is the last backup), and
 * the underlying findings.
 */
export interface Report extends AllAnswers {
  findings: Finding[];
}

/** Collects the data for `hypercore check` from the nodes. The code in `core/` evaluates that data. */
export class ClusterCheck {
  readonly #options: ClusterCheckOptions;

  constructor(options: ClusterCheckOptions) {
    this.#options = options;
  }

  /**
   * Returns all results of the health check, the most severe first. With `triesContainers`, each node also
   * starts a test container to prove that it can run containers.
   */
  async all(signal: AbortSignal, { triesContainers = false } = {}): Promise<Report> {
    const { snapshots } = this.#options;
    const { snapshot, applications, down } = this.#state();
    const live = liveNodes(snapshot);
    const [, sampling, domains] = await Promise.all([
      snapshots.addBackups(snapshot, snapshot.volumes, signal),
      this.#probeNetwork(snapshot, { triesContainer: triesContainers, sendsPackets: true, signal }),
      resolveDomains(snapshot, { network: this.#options.domainNetwork, signal }),
    ]);
    this.#keepProbed(snapshot, { domains, hadTrials: triesContainers });
    const { predictions, omissions } = await this.#forecast(snapshot, live, signal);
    const findings = [
      ...live.map(({ name }, at) => nodeFinding(name, predictions[at])),
      ...withDown(ownerFindings(snapshot, predictions.flat()), down),
      ...this.#problems(snapshot, { applications, domains }),
      ...Array.from(this.#options.inventory.down(), ([name, volumes]) => keptDataFinding(name, volumes)),
      ...omissions,
      ...sampling,
    ].sort(compareFindings);
    const outage = await this.#outage(snapshot, signal);
    return {
      findings: withOutage(withCauses(findings, { snapshot, applications }), outage),
      ...allAnswers({ snapshot, applications, outage, findings }),
    };
  }

  /**
   * Checks the cluster's health without calling other nodes. Do not rely on the result's predictions of what
   * a node's failure would cause, because those need data from the other nodes.
   */
  look(): CheckResult {
    const { snapshot, applications, down } = this.#state();
    const findings = [
      ...withDown(strandedFindings(snapshot), down),
      ...this.#problems(snapshot, { applications }),
    ];
    return { snapshot, applications, findings };
  }

  /**
   * Checks the cluster's health without running network probes, and predicts how each node's failure would
   * affect the applications and workloads. Omits the predictions that would be unreliable without probes.
   * Unlike {@linkcode look}, this calls other nodes.
   */
  async risks(signal: AbortSignal): Promise<CheckResult> {
    const { snapshots, config } = this.#options;
    const { snapshot, applications, down } = this.#state();
    snapshot.unprobed = { needsNoMajority: config.quorum === "any" };
    await snapshots.addBackups(snapshot, snapshot.volumes, signal);
    const { predictions } = await this.#forecast(snapshot, liveNodes(snapshot), signal);
    const findings = [
      ...withDown(ownerFindings(snapshot, predictions.flat()), down),
      ...this.#problems(snapshot, { applications }),
    ];
    return { snapshot, applications, findings };
  }

  /**
   * Refreshes the results of the health check that need network probes. Connects to the workloads' ports only
   * if that is needed to recheck an earlier problem, because some servers log or ban a client that keeps
   * disconnecting.
   */
  async probe(signal: AbortSignal): Promise<void> {
    const { snapshots, domainNetwork, probed: { needsTrials } } = this.#options;
    const snapshot = snapshots.take();
    const [, domains] = await Promise.all([
      this.#probeNetwork(snapshot, { triesContainer: needsTrials, sendsPackets: needsTrials, signal }),
      resolveDomains(snapshot, { network: domainNetwork, signal }),
    ]);
    this.#keepProbed(snapshot, { domains, hadTrials: needsTrials });
  }

  /**
   * Checks one application, or the workload with this name. Returns its findings, followed by findings about
   * firewalls that definitely block it. Asks only a few nodes, and sends no network probes. Throws
   * `not-found`.
   */
  async of(name: string, signal: AbortSignal): Promise<Report> {
    const { snapshots, apps, appStates, core } = this.#options;
    const snapshot = snapshots.take();
    const workloads = snapshot.workloads.filter((each) =>
      ownerOf(each).subject === name || each.state.id === name
    );
    const instances = core.list().map(reportedInstance);
    const named = instances.filter(({ workload }) =>
      workload.id === name || workload.sourceRequest?.name === name
    );
    const applications = appStates.list(name);
    const down = downFindings(applications, named);
    const directories = this.#homeNodeFindings(name);
    const keptData = apps.names.has(name) ? undefined : this.#options.inventory.down().get(name);
    // The application is down but still has volumes. Report that as a warning here, because a user who checks
    // a single application expects it to be running.
    if (keptData !== undefined) {
      directories.unshift({ ...keptDataFinding(name, keptData), status: "warning" });
    }
    if (workloads.length + down.length + directories.length === 0 && !apps.names.has(name)) {
      throw new RuntimeError(
        "not-found",
        `Cannot check "${name.slice(0, 64)}": no application or workload has this name`,
      );
    }
    const live = liveNodes(snapshot);
    const volumes = new Set(workloads.flatMap(({ volumes }) => volumes));
    const needed = new Set([
      ...workloads.map(({ nodeId }) => nodeId),
      ...[...volumes].flatMap(({ register }) => register.voters.map(({ nodeId }) => nodeId)),
    ]);
    const dying = live.filter(({ id }) => needed.has(id));
    const sample = sampleOf(live, ({ id }) => needed.has(id));
    const mounting = dying.filter(({ id }) =>
      workloads.some(({ nodeId, request }) => nodeId === id && request.mounts.some(canBeReplaced))
    );
    await Promise.all([
      snapshots.addBackups(snapshot, volumes, signal),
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
    const { predictions, omissions } = await this.#forecast(snapshot, dying, signal);
    const isIntended = intendedDrops({ ...snapshot, workloads });
    const firewalls = sample.flatMap((node) =>
      firewallFindings(
        node,
        (block) => !isIntended(node, block) && (block.certainty === "all" || isForVisitors(block)),
      )
    );
    const findings = [
      ...withDown(ownerFindings({ ...snapshot, workloads }, predictions.flat()), down),
      ...degradedFindings(applications),
      ...omissions,
      ...directories,
      ...moveFindings([
        ...named,
        ...instances.filter(({ workload }) => workload.sourceRequest?.replica?.application === name),
      ]),
      ...missingFindings({ ...snapshot, volumes: [...volumes] }),
      ...mountFindings({ ...snapshot, workloads }),
      ...renewalFindings(this.#options.certificates.statuses(), Date.now())
        .filter(({ subject }) => domainsOf(workloads).has(subject)),
      ...visitorFindings({ ...snapshot, workloads }),
      ...privateUrlFindings(applications, snapshot),
      ...closedPortFindings({ ...snapshot, workloads }),
      ...firewalls.sort(compareFindings),
    ];
    const subjects = new Set([name, ...workloads.map((each) => ownerOf(each).subject)]);
    const outage = await this.#outage(snapshot, signal);
    return {
      findings,
      ...allAnswers({ snapshot, applications, outage, findings }, ({ subject }) => subjects.has(subject)),
    };
  }

  /**
   * Predicts what happens next to the workloads of the nodes that are currently unreachable. Asks other nodes
   * only if there are such workloads.
   */
  async outage(snapshot: Snapshot, signal: AbortSignal): Promise<Outage> {
    const { snapshots } = this.#options;
    const workloads = strandedWorkloads(snapshot);
    const live = liveNodes(snapshot);
    if (workloads.length > 0) {
      const probed = live.length <= MAX_PROBED ? live : spareNodesOf(workloads, snapshot);
      await Promise.all([
        snapshots.addBackups(snapshot, new Set(workloads.flatMap(({ volumes }) => volumes)), signal),
        this.#probe(probed.filter(({ life }) => life === "live"), { workloads, triesPorts: false, signal }),
      ]);
    }
    return await this.#outage(snapshot, signal);
  }

  /**
   * Predicts what happens next to the workloads of the unreachable nodes. Unlike for {@linkcode outage}, the
   * snapshot of the cluster's state must already include the probe results and the backups.
   */
  async #outage(snapshot: Snapshot, signal: AbortSignal): Promise<Outage> {
    const workloads = strandedWorkloads(snapshot);
    await addRefusals({ ...snapshot, workloads }, { ...this.#options, signal });
    const judgeOf = this.#options.policies.judges();
    for (const workload of workloads.slice(0, Math.floor(MAX_JUDGED / snapshot.nodes.size))) {
      workload.judge = await judgeOf(workload.request, workload.state.id);
    }
    return outageOf(snapshot);
  }

  #state() {
    const { snapshots, appStates, core } = this.#options;
    const applications = appStates.list("", { hasUrls: false });
    const down = downFindings(applications, core.list().map(reportedInstance));
    return { snapshot: snapshots.take(), applications, down };
  }

  /**
   * Returns all findings except the per-application and per-workload findings, which say whether each is
   * running and would survive a node failure.
   */
  #problems(
    snapshot: Snapshot,
    { applications = [], domains = [] }: {
      applications?: readonly AppState[];
      domains?: readonly DomainAddresses[];
    },
  ): Finding[] {
    return [
      ...degradedFindings(applications),
      ...problemsOf(snapshot),
      ...this.#homeNodeFindings(),
      ...missingFindings(snapshot),
      ...mountFindings(snapshot),
      ...this.#maintenanceFindings(),
      ...ingressFindings(snapshot, domains),
      ...visitorFindings(snapshot),
      ...privateUrlFindings(applications, snapshot),
      ...closedPortFindings(snapshot),
      ...settingFindings(this.#options.settings.differing()),
      ...openAccessFindings(this.#options.insecure),
    ];
  }

  /**
   * Stores the problems that were found only by actively probing the nodes, so that later cluster checks can
   * report them without probing.
   */
  #keepProbed(
    snapshot: Snapshot,
    { domains, hadTrials }: { domains: readonly DomainAddresses[]; hadTrials: boolean },
  ): void {
    const unasked = { probe: undefined, probeFailure: undefined, packets: undefined, blocks: undefined };
    const nodes = new Map(snapshot.nodes.entries().map(([id, node]) => [id, { ...node, ...unasked }]));
    const isProblem = ({ status }: Finding) => status !== "ok";
    const known = new Set(this.#problems({ ...snapshot, nodes }, {}).filter(isProblem).map(identityOf));
    const found = this.#problems(snapshot, { domains }).filter(isProblem);
    this.#options.probed.set(found.filter((each) => !known.has(identityOf(each))), {
      ...snapshot,
      hadTrials,
    });
  }

  #maintenanceFindings(): Finding[] {
    const { certificates, schedules, unconfirmed, core } = this.#options;
    return [
      ...renewalFindings(certificates.statuses(), Date.now()),
      ...scheduleFindings(schedules, core.list()),
      ...moveFindings(core.list().map(reportedInstance)),
      ...quarantineFindings(unconfirmed.list()),
    ];
  }

  /**
   * Returns the findings about the home node of one application, or of all applications if `name` is omitted.
   */
  #homeNodeFindings(name?: string): Finding[] {
    const { homes, appHomes } = this.#options;
    const names = name === undefined ? homes.nodes().map(({ application }) => application) : [name];
    return [
      ...names.flatMap((each) => homeNodeFindings(each, appHomes.of(each))),
      ...names.flatMap((each) => appHomes.absences(each).map((absence) => absenceFinding(each, absence))),
      ...homes.former().filter(({ application }) => application === (name ?? application)).map(
        (former) => formerHomeNodeFinding(former, appHomes.checkoutCommand(former.application)),
      ),
    ];
  }

  /**
   * Predicts what would happen to the workloads if each of the given nodes failed. If the admission policies
   * of some nodes could not be evaluated, `omissions` says so.
   */
  async #forecast(
    snapshot: Snapshot,
    nodes: readonly NodeInfo[],
    signal: AbortSignal,
  ): Promise<{ predictions: PredictedOutcome[][]; omissions: Finding[] }> {
    const judgeOf = this.#options.policies.judges();
    const ids = new Set<string | undefined>(nodes.map(({ id }) => id));
    const workloads = snapshot.workloads.filter(({ nodeId }) => ids.has(nodeId));
    await addRefusals({ ...snapshot, workloads }, { ...this.#options, signal });
    const most = Math.floor(MAX_JUDGED / snapshot.nodes.size);
    let judged = 0;
    for (const workload of snapshot.workloads) {
      const judge = ids.has(workload.nodeId) ? await judgeOf(workload.request, workload.state.id) : undefined;
      workload.judge = judge && (() => ++judged <= most ? judge() : () => undefined);
    }
    const forecast = new Forecast(snapshot);
    const predictions: PredictedOutcome[][] = [];
    for (const { id } of nodes) {
      // Yield to the event loop, so that the agent can do other work during the forecast for a large cluster.
      await nextTurn();
      signal.throwIfAborted();
      predictions.push(forecast.ofNode(id));
    }
    const text = `the policies of ${
      judged - most
    } workloads were not evaluated, because the cluster is too large; "hypercore check APP" evaluates those of one application`;
    const omission: Finding = { status: "ok", topic: "policy", subject: "cluster", text, remedy: "" };
    return { predictions, omissions: judged > most ? [omission] : [] };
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
    await Promise.all(nodes.map((node, at) =>
      calls.run(async () => {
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
      }, signal)
    ));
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
   * Runs the network probes, and stores the results in each node's `NodeInfo`. Returns a finding if only a
   * sample of the nodes was probed.
   */
  async #probeNetwork(
    snapshot: Snapshot,
    { triesContainer, sendsPackets, signal }: {
      triesContainer: boolean;
      sendsPackets: boolean;
      signal: AbortSignal;
    },
  ): Promise<Finding[]> {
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
    const text =
      `the container network was tested on a random sample of ${sample.length} of ${live.length} nodes`;
    return sample.length < live.length
      ? [{ status: "ok", topic: "network", subject: "cluster", text, remedy: "" }]
      : [];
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

export interface ProbeOptions {
  config: Pick<ClusterConfig, "quorum">;
  dataDir: string;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  engine: Pick<ContainerEngine, "diskLevels" | "replacedMounts">;
  images: Pick<Images, "names">;
  copyFiles: Pick<CopyFiles, "refusal" | "defect" | "deletedSpace">;
  manager: Pick<
    WorkloadManager,
    "checkNode" | "list" | "portFailures" | "room" | "usedMemoryMib" | "volumes"
  >;
  ports: Pick<PublishedPorts, "ipv4OnlyPorts">;
  restic: Pick<Restic, "require">;
  trial: Pick<ContainerTrial, "failure">;
  membership: Pick<SerfMember, "members" | "self" | "serf">;
  prober: Pick<PortProber, "probe">;
  subnets?: Pick<Subnets, "clashes">;
  /** Returns the current usage of each resource that has a limit, so that `hypercore check` can report it. */
  limits?: () => Promise<LimitUse[]>;
  tunnel?: Pick<NodeTunnel, "check" | "failure">;
  log: Log;
}

/** Collects the facts about this node that are not published through gossip. */
export async function probeNode(
  options: ProbeOptions,
  { imageDigests, peerIds, paths, triesContainer }: Omit<ProbeRequest, "$typeName">,
): Promise<NodeProbe> {
  const { config, diskReserve, images, manager } = options;
  const nowMs = BigInt(Date.now());
  const removable = removablePackages({ dataDir: options.dataDir }).catch(
    fallBack<string[]>(options, "packages", []),
  );
  const [disk, stored, refusal, restic, copyRefusal, closed, tunnelPaths, trialFailure] = await Promise.all([
    fullestDisk(options),
    imageDigests.length === 0 ? [] : images.names().catch(fallBack(options, "images", [])),
    manager.checkNode().then(() => "", reasonOf),
    probeRestic(options),
    options.copyFiles.refusal(0).catch(reasonOf),
    Promise.all(peerIds.slice(0, MAX_TRIED_PEERS).map((nodeId) => closedPorts(options, nodeId))),
    peerIds.length === 0 ? [] : options.tunnel?.check(peerIds),
    triesContainer ? options.trial.failure({ waitMs: TRIAL_WAIT_MS }) : undefined,
  ]);
  const present = new Set(stored.map(({ digest }) => digest));
  return create(NodeProbeSchema, {
    nowMs,
    diskFreeBytes: BigInt(disk.free.bytes),
    diskTotalBytes: BigInt(disk.total.bytes),
    freeInodes: disk.free.inodes,
    totalInodes: disk.total.inodes,
    deletedSpace: await options.copyFiles.deletedSpace().catch(fallBack(options, "deleted files", {})),
    diskReserve,
    needsNoMajority: config.quorum === "any",
    ...restic,
    removablePackages: await removable,
    trialFailure,
    freeMemoryMib: Math.floor(manager.room().memoryBytes / 2 ** 20),
    usedMemoryMib: manager.usedMemoryMib(),
    emptyPaths: await emptyPaths(paths.slice(0, MAX_DIRECTORIES), options.dataDir),
    replacedMounts: await replacedMounts(options),
    missingVolumeIds: (await manager.volumes().catch(fallBack(options, "volumes", [])))
      .filter(({ path, mirror }) => path === undefined && mirror === undefined).map(({ id }) => id),
    refusesCopies: copyRefusal !== undefined,
    copyDefect: await options.copyFiles.defect().catch(reasonOf),
    refusal,
    imageDigests: imageDigests.filter((digest) => present.has(digest)),
    closedPorts: closed.flat().filter(({ isUdp }) => !isUdp),
    closedUdpPorts: closed.flat().filter(({ isUdp }) => isUdp),
    portFailures: manager.portFailures.map(({ hostPort, protocol = "tcp", reason }) =>
      `${hostPort}/${protocol}: ${reason}`
    ),
    ipv4OnlyPorts: options.ports.ipv4OnlyPorts,
    tunnelPaths,
    addressClashes: [...options.subnets?.clashes ?? []],
    limits: (await options.limits?.().catch(fallBack<LimitUse[]>(options, "limits", [])))?.filter(
      isNearlyUsedUp,
    ),
    tunnelFailure: options.tunnel?.failure,
    addresses: ownAddresses(options),
  });
}

/**
 * Returns the mounts of this node's running workloads whose source files or directories have been replaced on
 * the host.
 */
async function replacedMounts(options: ProbeOptions) {
  const running = options.manager.list().filter(({ phase, record }) =>
    phase === "running" && record.request.mounts.some(canBeReplaced)
  );
  const found = await Promise.all(running.map(async ({ id }) => {
    const mounts = await options.engine.replacedMounts(id).catch(fallBack(options, "mounts", []));
    return mounts.map((mount) => ({ workloadId: id, mount }));
  }));
  return found.flat();
}

function probeRestic(options: ProbeOptions): Promise<{ hasRestic?: boolean; oldRestic?: string }> {
  return options.restic.require().then(
    () => ({ hasRestic: true }),
    (error) =>
      error instanceof OldResticError ? { oldRestic: error.version } : fallBack(options, "restic", {})(error),
  );
}

function ownAddresses({ membership }: ProbeOptions): string[] {
  const addresses = usableAddresses(machineAddresses()).map(({ address }) => address);
  return [membership.self.address.host, ...addresses].slice(0, MAX_OWN_ADDRESSES);
}

/** Returns the given host paths at which this node has no files that the application is allowed to mount. */
async function emptyPaths(paths: readonly string[], dataDir: string): Promise<string[]> {
  const empty = [];
  for (const path of paths) {
    const { application, what: source } = splitEntry(path);
    const allowed = new Allowlist({ dataDir }).recordedPaths(application);
    if ((await findSources([source], allowed)).length === 0) empty.push(path);
  }
  return empty;
}

/**
 * Returns the disk usage of the fullest file system among the ones that hold the data directory, the
 * containers and the volumes. Bytes and inodes are evaluated separately.
 */
async function fullestDisk(options: ProbeOptions): Promise<DiskLevel> {
  const data = await diskLevelOf(options.dataDir);
  const levels = await options.engine.diskLevels().catch(fallBack(options, "disks of containers", { data }));
  const [bytes, inodes] = RESOURCES.map((resource) => {
    const share = ({ free, total }: DiskLevel) =>
      total[resource] === 0 ? 1 : free[resource] / total[resource];
    return Object.values(levels).reduce((a, b) => share(b) < share(a) ? b : a, data);
  });
  return {
    free: { ...bytes.free, inodes: inodes.free.inodes },
    total: { ...bytes.total, inodes: inodes.total.inodes },
  };
}

/** Probes a member's gossip ports and its proxy's forwarding port. Returns the ports that do not respond. */
async function closedPorts({ membership, prober }: ProbeOptions, nodeId: string) {
  const member = membership.members().get(nodeId);
  if (member === undefined) return [];
  const { name, address: { host, port }, tags } = member;
  const hopPort = Number(tags[TAG.hopPort]);
  const targets: PortTarget[] = [{ host, port }, { host, port, datagram: membership.serf.pingPacket(name) }];
  if (hopPort > 0) targets.push({ host, port: hopPort });
  const states = await Promise.all(targets.map((target) => prober.probe(target)));
  return targets.filter((_, at) => states[at] !== "open")
    .map(({ port, datagram }) => ({ nodeId, port, isUdp: datagram !== undefined }));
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

/** Returns an error handler that logs why a fact could not be determined, and returns `value` instead. */
function fallBack<T>({ log }: ProbeOptions, fact: string, value: T): (error: unknown) => T {
  return (error) => {
    log.warn("a check of this node is incomplete", { fact, reason: reasonOf(error) });
    return value;
  };
}

function liveNodes({ nodes }: Snapshot): NodeInfo[] {
  return [...nodes.values()].filter(({ life }) => life === "live");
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
