/**
 * The rules of `hypercore check`. Each finding comes from one row of {@linkcode RULES}.
 *
 * @module
 */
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
import type { AppStore } from "../../apps/store/app_store.ts";
import { isForVisitors } from "../../../runtime/network/foreign_firewalls/visitors.ts";
import type { Records } from "../../cluster/records/records.ts";
import { scopeFindings } from "./core/scope_findings.ts";
import { degradedFindings, downFindings, withDown } from "./core/down_findings.ts";
import { type DomainAddresses, ingressFindings } from "./core/ingress_findings.ts";
import { compareFindings, type Finding } from "./core/finding.ts";
import { missingFindings } from "./core/missing_findings.ts";
import { moveFindings } from "./core/move_findings.ts";
import { mountFindings } from "./core/mount_findings.ts";
import { firewallFindings, networkFindings } from "./core/network_findings.ts";
import { closedPortFindings, intendedDrops } from "./core/ports/closed_ports.ts";
import { nodeFinding, ownerFindings, strandedFindings } from "./core/owner_findings.ts";
import type { AppReport } from "../../apps/core/problems.ts";
import { liveNodes, type Snapshot } from "./core/snapshot.ts";
import { privateUrlFindings, settingFindings } from "./core/setting_findings.ts";
import { visitorFindings } from "./core/visitor_findings.ts";
import { quarantineFindings, renewalFindings, scheduleFindings } from "./core/maintenance_findings.ts";
import type { UnconfirmedRecords } from "../admin/unconfirmed_records.ts";
import type { Certificates } from "../../network/certificates/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { Settings } from "../settings/mod.ts";
import { domainsOf } from "./domain_addresses.ts";
import { type InsecureNode, openAccessFindings } from "./core/open_access.ts";
import { damagedBackups } from "./core/backup_damage.ts";
import { lateBackups, lateOffsite } from "./core/backup_findings.ts";
import { diskFindings, limitFindings } from "./core/limit_findings.ts";
import {
  clockFindings,
  conditionFindings,
  majorityFindings,
  ownProblems,
  revokedNodes,
  unreachableNodes,
  versionFindings,
} from "./core/node_findings.ts";
import { spareFindings } from "./core/spare_findings.ts";
import { volumeFindings } from "./core/volume_findings.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Predictions } from "./predictions.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";
import { poolFindings } from "./core/pool_findings.ts";

/**
 * An occasion on which rules run.
 *
 * - `cluster`: `hypercore check`.
 * - `application`: `hypercore check APP`, which `up` also runs.
 * - `monitor`: the current problems for the dashboard and the webhook.
 * - `forecast`: the dashboard's list of what is at risk.
 */
export type RuleScope = "cluster" | "application" | "monitor" | "forecast";

/**
 * What the rules read. In the scope `application`, the workloads, volumes, applications and instances are only
 * those of the checked application, so a rule that reads these needs no filter.
 */
export interface Facts {
  /** Name of the checked application or workload. Set only in the scope `application`. */
  name?: string;
  snapshot: Snapshot;
  applications: readonly AppReport[];
  instances: readonly ListedInstance[];
  /** The node's stores. They cover the whole cluster in every scope. */
  sources: RuleSources;
  /** Absent in the scope `monitor`. */
  predictions?: Predictions;
  /** Absent unless the domains were resolved. */
  domains?: readonly DomainAddresses[];
  /** Number of nodes on which the container network was tested; absent without such a test. */
  sampledCount?: number;
}

export interface RuleSources {
  /** The node's insecure settings, for reporting them. Absent unless this node runs with `--insecure`. */
  insecure?: InsecureNode;
  apps: Pick<AppStore, "names">;
  inventory: Pick<AppInventory, "down">;
  appHomes: Pick<AppHomeNodes, "of" | "absences" | "checkoutCommand">;
  homes: Pick<HomeNodeRecords, "nodes" | "former">;
  core: Pick<ClusterCore, "list" | "nodes">;
  settings: Pick<Settings, "differing">;
  certificates: Pick<Certificates, "statuses">;
  schedules: Pick<ScheduleRecords, "all" | "lastRun">;
  pools: Pick<PoolRecords, "list">;
  unconfirmed: Pick<UnconfirmedRecords, "list">;
  records: Pick<Records, "list" | "read">;
}

interface Rule {
  find(facts: Facts): Finding[];
  scopes: readonly RuleScope[];
}

/** For a rule about applications, workloads or their volumes. */
const EVERYWHERE: readonly RuleScope[] = ["cluster", "application", "monitor", "forecast"];
/** For a rule about nodes or the cluster, whose findings `check APP` and tokens with a scope must not get. */
const CLUSTER_WIDE: readonly RuleScope[] = ["cluster", "monitor", "forecast"];

/** All rules, in the order in which `hypercore check APP` lists their findings. */
export const RULES: readonly Rule[] = [
  { find: nodeForecasts, scopes: ["cluster"] },
  { find: availability, scopes: EVERYWHERE },
  { find: ({ applications }) => degradedFindings(applications), scopes: EVERYWHERE },
  { find: unjudgedPolicies, scopes: ["cluster", "application"] },
  { find: keptData, scopes: ["cluster", "application"] },
  { find: homeNodes, scopes: EVERYWHERE },
  { find: ({ instances }) => moveFindings(instances), scopes: EVERYWHERE },
  { find: ({ snapshot }) => missingFindings(snapshot), scopes: EVERYWHERE },
  { find: ({ snapshot }) => mountFindings(snapshot), scopes: EVERYWHERE },
  { find: renewals, scopes: EVERYWHERE },
  { find: ({ snapshot }) => visitorFindings(snapshot), scopes: EVERYWHERE },
  { find: ({ applications }) => privateUrlFindings(applications), scopes: EVERYWHERE },
  { find: ({ snapshot }) => closedPortFindings(snapshot), scopes: EVERYWHERE },
  { find: blockingFirewalls, scopes: ["application"] },
  { find: ({ snapshot }) => majorityFindings(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => [...snapshot.nodes.values()].flatMap(conditionFindings), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => unreachableNodes(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => revokedNodes(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => liveNodes(snapshot).flatMap(ownProblems), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => diskFindings(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => limitFindings(liveNodes(snapshot)), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => clockFindings(liveNodes(snapshot)), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => versionFindings(liveNodes(snapshot)), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => networkFindings(snapshot), scopes: CLUSTER_WIDE },
  { find: networkSample, scopes: ["cluster"] },
  { find: ({ snapshot }) => lateBackups(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => damagedBackups(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => lateOffsite(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => volumeFindings(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ snapshot }) => spareFindings(snapshot), scopes: CLUSTER_WIDE },
  { find: ({ sources }) => scheduleFindings(sources.schedules, sources.core.list()), scopes: CLUSTER_WIDE },
  { find: ownSchedules, scopes: ["application"] },
  { find: ({ sources }) => poolFindings(sources.pools, sources.core), scopes: CLUSTER_WIDE },
  { find: ({ sources }) => quarantineFindings(sources.unconfirmed.list()), scopes: CLUSTER_WIDE },
  { find: ({ snapshot, domains = [] }) => ingressFindings(snapshot, domains), scopes: CLUSTER_WIDE },
  { find: ({ sources }) => settingFindings(sources.settings.differing()), scopes: CLUSTER_WIDE },
  { find: ({ sources }) => scopeFindings(sources.records), scopes: ["cluster"] },
  { find: ({ sources }) => openAccessFindings(sources.insecure), scopes: CLUSTER_WIDE },
];

/** Runs the rules of a scope. */
export function findingsOf(scope: RuleScope, facts: Facts): Finding[] {
  return RULES.filter(({ scopes }) => scopes.includes(scope)).flatMap(({ find }) => find(facts));
}

/** Returns whether an application or workload has the checked name, or has left data or directories behind. */
export function isKnown(facts: Facts & { name: string }): boolean {
  const { name, snapshot, applications, instances, sources } = facts;
  return sources.apps.names.has(name) || snapshot.workloads.length > 0 ||
    [downFindings(applications, instances), keptData(facts), homeNodes(facts)].flat().length > 0;
}

function nodeForecasts({ predictions }: Facts): Finding[] {
  return Array.from(predictions?.byNode ?? [], ([{ name }, outcomes]) => nodeFinding(name, outcomes));
}

/** Says which applications and workloads are down. With predictions, also says whether the others would survive. */
function availability({ snapshot, applications, instances, predictions }: Facts): Finding[] {
  const owners = predictions === undefined
    ? strandedFindings(snapshot)
    : ownerFindings(snapshot, [...predictions.byNode.values()].flat());
  return withDown(owners, downFindings(applications, instances));
}

function unjudgedPolicies({ predictions }: Facts): Finding[] {
  if (!predictions?.unjudgedCount) return [];
  const text =
    `the policies of ${predictions.unjudgedCount} workloads were not evaluated, because the cluster is too large; "hypercore check APP" evaluates those of one application`;
  return [{ status: "ok", topic: "policy", subject: "cluster", text, remedy: "" }];
}

function networkSample({ snapshot, sampledCount = Infinity }: Facts): Finding[] {
  const { length } = liveNodes(snapshot);
  const text = `the container network was tested on a random sample of ${sampledCount} of ${length} nodes`;
  return sampledCount < length
    ? [{ status: "ok", topic: "network", subject: "cluster", text, remedy: "" }]
    : [];
}

function keptData({ name, sources: { apps, inventory } }: Facts): Finding[] {
  if (name === undefined) {
    return Array.from(inventory.down(), ([each, volumes]) => keptDataFinding(each, volumes));
  }
  const volumes = apps.names.has(name) ? undefined : inventory.down().get(name);
  // The application is down but still has volumes. Report that as a warning here, because a user who checks
  // a single application expects it to be running.
  return volumes === undefined ? [] : [{ ...keptDataFinding(name, volumes), status: "warning" }];
}

function homeNodes({ name, sources: { homes, appHomes } }: Facts): Finding[] {
  const names = name === undefined ? homes.nodes().map(({ application }) => application) : [name];
  return [
    ...names.flatMap((each) => homeNodeFindings(each, appHomes.of(each))),
    ...names.flatMap((each) => appHomes.absences(each).map((absence) => absenceFinding(each, absence))),
    ...homes.former().filter(({ application }) => application === (name ?? application)).map(
      (former) => formerHomeNodeFinding(former, appHomes.checkoutCommand(former.application)),
    ),
  ];
}

function ownSchedules({ name, sources }: Facts): Finding[] {
  return scheduleFindings(sources.schedules, sources.core.list()).filter(({ subject }) =>
    subject.startsWith(`${name}/`)
  );
}

function renewals({ name, snapshot, sources }: Facts): Finding[] {
  const findings = renewalFindings(sources.certificates.statuses(), Date.now());
  return name === undefined
    ? findings
    : findings.filter(({ subject }) => domainsOf(snapshot.workloads).has(subject));
}

/** Names the firewalls that definitely block an application, which is known without network probes. */
function blockingFirewalls({ snapshot }: Facts): Finding[] {
  const isIntended = intendedDrops(snapshot);
  return liveNodes(snapshot).flatMap((node) =>
    firewallFindings(
      node,
      (block) => !isIntended(node, block) && (block.certainty === "all" || isForVisitors(block)),
    )
  ).sort(compareFindings);
}
