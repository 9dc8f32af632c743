import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { AbortScope } from "../../../../runtime/lib/async.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import type { Log } from "../../../../runtime/lib/log.ts";
import type { CheckResult, ClusterCheck, Report } from "../cluster_check.ts";
import { allAnswers, type Answers, answersOf } from "../core/answers.ts";
import { withCauses } from "../core/causes.ts";
import { compareFindings, type Finding, type Identity, identityOf, isWrongNow } from "../core/finding.ts";
import { ownerOf } from "../core/owner_findings.ts";
import type { Snapshot } from "../core/snapshot.ts";
import type { Snapshots } from "../snapshots.ts";
import { withOutage } from "./outage_findings.ts";
import { ownFindings, type ReportFilter } from "./own_findings.ts";
import type { ProbedFindings } from "./probed_findings.ts";

/**
 * How long the nodes have to list their backups, in milliseconds. After that, the age of those backups may be
 * reported as unknown.
 */
const BACKUPS_TIMEOUT_MS = 2_000;

export interface FindingListOptions {
  snapshots: Pick<Snapshots, "addBackups">;
  check: Pick<ClusterCheck, "look" | "probe" | "outage" | "risks">;
  probed: ProbedFindings;
  log: Log;
}

/** The cluster's current problems, as one node sees them. */
export interface Assessment {
  /** The current problems, the most severe first. */
  findings: readonly Finding[];
  /**
   * Returns whether an earlier finding is really resolved, as opposed to merely missing because it cannot be
   * checked now.
   */
  isOver(earlier: Identity & { isProbed: boolean }): boolean;
}

/**
 * The findings of `hypercore check` for consumers that poll: the webhook and the dashboard. Their requests
 * trigger probes at most once per hour.
 */
export class FindingList implements AsyncDisposable {
  readonly #options: FindingListOptions;
  readonly #closing = new AbortController();
  #probing?: Promise<void>;

  constructor(options: FindingListOptions) {
    this.#options = options;
  }

  /** Returns the confirmed current problems, without waiting for any other node. */
  assess(): Assessment {
    const { probed } = this.#options;
    this.#probeIfDue();
    const look = this.#look();
    const listed = new Set(look.findings.map(identityOf));
    return {
      findings: look.findings.filter((each) => !probed.isUnconfirmed(each)),
      isOver: (earlier) =>
        !listed.has(identityOf(earlier)) && !isHidden(earlier, look) &&
        (!earlier.isProbed || probed.hasSeen(earlier, look.snapshot)),
    };
  }

  /**
   * Returns the summary for the whole cluster: is everything running, was data lost, how old is the last
   * backup. Does not wait for other nodes, so a service that is failing over counts as down.
   */
  answers(): Answers {
    return answersOf(this.#look());
  }

  /**
   * Returns the current problems and, during an outage, what happens next. With `interest`, the report is
   * limited to that part of the cluster.
   */
  async present(interest: ReportFilter | undefined, signal: AbortSignal): Promise<Report> {
    if (interest === undefined) this.#probeIfDue();
    const { findings, snapshot, applications } = this.#look();
    const [outage] = await Promise.all([
      this.#options.check.outage(snapshot, signal),
      this.#addBackups(snapshot, { interest, signal }),
    ]);
    return {
      findings: interest === undefined
        ? withOutage(findings, outage)
        : ownFindings(findings, { outage, interest }),
      ...allAnswers({ snapshot, applications, outage, findings }, interest?.covers),
    };
  }

  /** Returns the warnings about what would happen if a node failed. */
  async forecasts(signal: AbortSignal): Promise<Finding[]> {
    const { check, probed } = this.#options;
    const { findings, snapshot } = await check.risks(signal);
    return [...findings, ...probed.current(snapshot)]
      .filter(({ isForecast, status }) => isForecast && status !== "ok").sort(compareFindings);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#probing;
  }

  /**
   * Adds the times of volume backups to `snapshot`, a view of the cluster's state. Covers the workloads that
   * `interest` selects, and ignores nodes that do not respond in time.
   */
  async #addBackups(
    snapshot: Snapshot,
    { interest, signal }: { interest: ReportFilter | undefined; signal: AbortSignal },
  ): Promise<void> {
    const workloads = snapshot.workloads.filter((each) => interest?.covers(ownerOf(each)) ?? true);
    const volumes = new Set(workloads.flatMap(({ volumes }) => volumes));
    using deadline = new AbortScope([signal], { timeoutMs: BACKUPS_TIMEOUT_MS });
    await this.#options.snapshots.addBackups(snapshot, volumes, deadline.signal)
      .catch(() => signal.throwIfAborted());
  }

  #look(): CheckResult {
    const { check, probed } = this.#options;
    const look = check.look();
    // Do not report problems of an application that is being updated, because an update may briefly interrupt
    // a service.
    const updating = new Set(
      look.applications.filter((each) => isUpdating(each) && each.problems.length === 0).map(({ name }) =>
        name
      ),
    );
    const findings = [...look.findings, ...probed.current(look.snapshot)].filter(isWrongNow)
      .filter(({ topic, subject }) => topic !== "application" || !updating.has(subject));
    return { ...look, findings: withCauses(findings.sort(compareFindings), look) };
  }

  #probeIfDue(): void {
    const { check, probed, log } = this.#options;
    const { signal } = this.#closing;
    if (this.#probing !== undefined || signal.aborted || !probed.claim(Date.now())) return;
    this.#probing = check.probe(signal).catch((error) => {
      if (!signal.aborted) log.warn("cannot probe the nodes", { reason: reasonOf(error) });
    }).finally(() => this.#probing = undefined);
  }
}

/**
 * Returns whether a problem that was reported earlier may still exist although the latest check does not
 * report it. An update in progress, a more severe problem or an unreachable node can hide it.
 */
function isHidden({ topic, subject }: Identity, { snapshot, applications, findings }: CheckResult): boolean {
  if (!isOneOf(topic, ["application", "replicas", "rollout"])) return isAway(subject, snapshot);
  return applications.some((each) => each.name === subject && isUpdating(each)) ||
    topic === "replicas" && findings.some((each) => each.topic === "application" && each.subject === subject);
}

function isUpdating({ status }: AppState): boolean {
  return status === "rolling out";
}

/**
 * Returns whether the subject of a check result is an unreachable member, or a workload that no live node
 * reports.
 */
function isAway(subject: string, { nodes, workloads }: Snapshot): boolean {
  return nodes.values().some(({ name, life }) => name === subject && life !== "live" && life !== "revoked") ||
    workloads.some(({ name, nodeId = "" }) => name === subject && nodes.get(nodeId)?.life !== "live");
}
