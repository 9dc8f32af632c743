import { cannot } from "../../../runtime/lib/errors.ts";
import type { AppStates } from "../../apps/status/app_states.ts";
import { reportedInstance } from "../../cluster/core/reported_instance.ts";
import type { DomainNetwork } from "../../network/certificates/domain_check.ts";
import { type AllAnswers, allAnswers } from "./core/answers.ts";
import { withCauses } from "./core/causes.ts";
import { compareFindings, type Finding, identityOf } from "./core/finding.ts";
import { ownerOf } from "./core/owner_findings.ts";
import { withOutage } from "./list/outage_findings.ts";
import type { ProbedFindings } from "./list/probed_findings.ts";
import type { AppReport } from "../../apps/core/problems.ts";
import { type Outage, strandedWorkloads } from "./core/outage.ts";
import { liveNodes, type Snapshot, type WorkloadInfo } from "./core/snapshot.ts";
import { resolveDomains } from "./domain_addresses.ts";
import type { Snapshots } from "./snapshots.ts";
import { discardedNames } from "./core/lost_copies.ts";
import { predictFailures, type PredictionOptions, predictOutage } from "./predictions.ts";
import { Probes, type ProbesOptions } from "./probes.ts";
import { type Facts, findingsOf, isKnown, type RuleSources } from "./rules.ts";

export interface ClusterCheckOptions extends ProbesOptions, RuleSources, Omit<PredictionOptions, "signal"> {
  snapshots: Snapshots;
  probed: Pick<ProbedFindings, "set" | "needsTrials">;
  appStates: Pick<AppStates, "list">;
  domainNetwork: Pick<DomainNetwork, "resolve">;
}

/** The results of a health check, and the cluster state from which they were derived. */
export interface CheckResult {
  snapshot: Snapshot;
  applications: readonly AppReport[];
  findings: Finding[];
}

/**
 * The result of a check: the summary (is everything running, was data lost, how old is the last backup), and
 * the underlying findings.
 */
export interface Report extends AllAnswers {
  findings: Finding[];
}

/** Collects the facts for each scope of `hypercore check`, and runs the rules of rules.ts on them. */
export class ClusterCheck {
  readonly #options: ClusterCheckOptions;
  readonly #probes: Probes;

  constructor(options: ClusterCheckOptions) {
    this.#options = options;
    this.#probes = new Probes(options);
  }

  /**
   * Returns all results of the health check, the most severe first. With `triesContainers`, each node also
   * starts a test container to prove that it can run containers.
   */
  async all(signal: AbortSignal, { triesContainers = false } = {}): Promise<Report> {
    const facts = this.#facts();
    const { snapshot, applications } = facts;
    const options = { ...this.#options, signal };
    const [, sampledCount, domains] = await Promise.all([
      options.snapshots.addBackups(snapshot, snapshot.volumes, signal),
      this.#probes.ofCluster(snapshot, { triesContainer: triesContainers, sendsPackets: true, signal }),
      resolveDomains(snapshot, { network: options.domainNetwork, signal }),
    ]);
    this.#keepProbed({ ...facts, domains }, { hadTrials: triesContainers });
    const predictions = await predictFailures(snapshot, { ...options, nodes: liveNodes(snapshot) });
    const findings = findingsOf("cluster", { ...facts, domains, sampledCount, predictions }).sort(
      compareFindings,
    );
    const outage = await predictOutage(snapshot, options);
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
    const facts = this.#facts();
    return { ...facts, findings: findingsOf("monitor", facts) };
  }

  /**
   * Checks the cluster's health without running network probes, and predicts how each node's failure would
   * affect the applications and workloads. Omits the predictions that would be unreliable without probes.
   * Unlike {@linkcode look}, this calls other nodes.
   */
  async risks(signal: AbortSignal): Promise<CheckResult> {
    const { snapshots, config } = this.#options;
    const facts = this.#facts();
    const { snapshot } = facts;
    snapshot.unprobed = { needsNoMajority: config.quorum === "any" };
    await snapshots.addBackups(snapshot, snapshot.volumes, signal);
    const predictions = await predictFailures(snapshot, {
      ...this.#options,
      nodes: liveNodes(snapshot),
      signal,
    });
    return { ...facts, findings: findingsOf("forecast", { ...facts, predictions }) };
  }

  /**
   * Refreshes the results of the health check that need network probes. Connects to the workloads' ports only
   * if that is needed to recheck an earlier problem, because some servers log or ban a client that keeps
   * disconnecting.
   */
  async probe(signal: AbortSignal): Promise<void> {
    const { domainNetwork, probed: { needsTrials } } = this.#options;
    const facts = this.#facts();
    const { snapshot } = facts;
    const [, domains] = await Promise.all([
      this.#probes.ofCluster(snapshot, { triesContainer: needsTrials, sendsPackets: needsTrials, signal }),
      resolveDomains(snapshot, { network: domainNetwork, signal }),
    ]);
    this.#keepProbed({ ...facts, domains }, { hadTrials: needsTrials });
  }

  /**
   * Checks one application, or the workload with this name. Returns its findings, followed by findings about
   * firewalls that definitely block it. Asks only a few nodes, and sends no network probes. Throws
   * `not-found`.
   */
  async of(name: string, signal: AbortSignal): Promise<Report> {
    const { snapshots, appStates, core } = this.#options;
    const snapshot = snapshots.take();
    const workloads = snapshot.workloads.filter((each) =>
      ownerOf(each).subject === name || each.state.id === name
    );
    const instances = core.list().map(reportedInstance).filter((
      { workload: { id, sourceRequest: request } },
    ) => [id, request?.name, request?.replica?.application].includes(name));
    const applications = appStates.list(name);
    const facts = {
      name,
      snapshot: partOf(snapshot, workloads),
      applications,
      instances,
      sources: this.#options,
    };
    if (!isKnown(facts)) {
      throw cannot(`check "${name.slice(0, 64)}"`, "not-found", "no application or workload has this name");
    }
    const [nodes] = await Promise.all([
      this.#probes.ofWorkloads(snapshot, { workloads, signal }),
      snapshots.addBackups(snapshot, facts.snapshot.volumes, signal),
    ]);
    const options = { ...this.#options, signal };
    const predictions = await predictFailures(snapshot, { ...options, nodes });
    const findings = findingsOf("application", { ...facts, predictions });
    const subjects = new Set([name, ...workloads.map((each) => ownerOf(each).subject)]);
    const outage = await predictOutage(snapshot, options);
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
    if (workloads.length > 0) {
      await Promise.all([
        snapshots.addBackups(snapshot, new Set(workloads.flatMap(({ volumes }) => volumes)), signal),
        this.#probes.ofOutage(snapshot, { workloads, signal }),
      ]);
    }
    return await predictOutage(snapshot, { ...this.#options, signal });
  }

  /** Returns what this node knows of the whole cluster, without calling other nodes. */
  #facts(): Facts {
    const { snapshots, appStates, core } = this.#options;
    return {
      applications: appStates.list("", { hasUrls: false }),
      instances: core.list().map(reportedInstance),
      snapshot: snapshots.take(),
      sources: this.#options,
    };
  }

  /**
   * Stores the problems that were found only by actively probing the nodes, so that later cluster checks can
   * report them without probing.
   */
  #keepProbed(facts: Facts, { hadTrials }: { hadTrials: boolean }): void {
    const { snapshot } = facts;
    const unasked = { probe: undefined, probeFailure: undefined, packets: undefined, blocks: undefined };
    const nodes = new Map(snapshot.nodes.entries().map(([id, node]) => [id, { ...node, ...unasked }]));
    const problemsIn = (given: Facts) => findingsOf("monitor", given).filter(({ status }) => status !== "ok");
    const known = new Set(
      problemsIn({ ...facts, snapshot: { ...snapshot, nodes }, domains: [] }).map(identityOf),
    );
    const found = problemsIn(facts).filter((each) => !known.has(identityOf(each)));
    this.#options.probed.set(found, { ...snapshot, hadTrials });
  }
}

/** Returns the snapshot with only these workloads and their volumes. It shares all nodes with the original. */
function partOf(snapshot: Snapshot, workloads: WorkloadInfo[]): Snapshot {
  // A discarded volume that was replaced must not look lost because the replacement is left out.
  const lost = discardedNames(snapshot);
  return {
    ...snapshot,
    workloads,
    volumes: [...new Set(workloads.flatMap(({ volumes }) => volumes))],
    discarded: snapshot.discarded?.filter(({ name }) => lost.includes(name)),
  };
}
