import type { AppState, ServiceState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { NodeView, WorkloadView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { Finding, Outage, Outlook } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { mergeSentences, withoutSubject } from "../../../../runtime/lib/wording/repeats.ts";
import { titleOf } from "../cluster.ts";
import { statusOf, type Tone, toneOf } from "../components/status.tsx";
import { formatCount, formatNames } from "../format.ts";
import type { Route } from "../route.ts";

/** One cause of trouble, with all its symptoms. */
export interface Trouble {
  tone: Tone;
  /** The cause and its extent, such as "n1 is down: 9 services are switching". */
  title: string;
  route?: Route;
  lines: Line[];
  /** What happens next, or what an operator can do. */
  next?: string;
}

/** A statement that is true for all its subjects. */
export interface Line {
  subjects: Subject[];
  text: string;
}

export interface Subject {
  name: string;
  route?: Route;
}

/** What is known of a cluster. Nodes and workloads are current; the rest are answers to calls, and can be some seconds old. */
export interface Symptoms {
  nodes: ReadonlyMap<string, NodeView>;
  workloads: ReadonlyMap<string, WorkloadView>;
  apps: readonly AppState[];
  /** Absent until the agent has answered. */
  outage?: Outage;
  /** Results of `hypercore check`. */
  findings: readonly Finding[];
}

/** Groups what is wrong by its cause: failing and unreachable nodes first, then applications, workloads and the results of the check. */
export function troublesOf(symptoms: Symptoms): Trouble[] {
  const down = downNodes(symptoms);
  const outlooks = currentOutlooks(symptoms, down);
  const explained = new Set([
    ...outlooks.map(({ id }) => id),
    ...symptoms.workloads.values().filter(({ status }) => status === "unreachable").map(({ id }) => id),
  ]);
  const rest = symptoms.workloads.values()
    .filter((each) => !explained.has(each.id) && isTrouble(statusOf(each)))
    .filter(({ application, service }) =>
      !symptoms.apps.some((app) => app.name === application && sentenceOf(app, service))
    );
  const stricken = symptoms.findings.filter(({ topic, subject, outcome, cause }) =>
    topic === "application" && outcome === "down" && cause.startsWith("condition ") &&
    symptoms.apps.some((app) =>
      app.name === subject && ofServices(app, { ...symptoms, explained }).length > 0
    )
  );
  const found = ofFindings(symptoms, { down, stricken });
  const [causes, others] = [true, false].map((isCause) =>
    found.filter((each) => each.hasEffects === isCause)
  );
  return [
    ...causes,
    ...Map.groupBy(down, ({ isStopped }) => isStopped).values()
      .map((nodes) => ofNodes(nodes, { ...symptoms, outlooks })),
    ...symptoms.apps.flatMap((app) => [
      ...stricken.some(({ subject }) => subject === app.name)
        ? []
        : ofServices(app, { ...symptoms, explained }),
      ...ofRollout(app),
    ]),
    ...Map.groupBy(rest, statusOf).entries().map(([status, workloads]) => ofWorkloads(status, workloads)),
    ...others,
  ];
}

/** Like {@linkcode troublesOf}, for one application. Omits unreachable nodes that do not affect it. */
export function troublesOfApp(app: AppState, all: Omit<Symptoms, "apps" | "findings">): Trouble[] {
  const workloads = new Map(all.workloads.entries().filter(([, each]) => each.application === app.name));
  const outlooks = all.outage?.workloads.filter(({ application }) => application === app.name) ?? [];
  const volumes = all.outage?.volumes.filter(({ owner }) => owner === app.name) ?? [];
  const used = new Set([...workloads.values(), ...outlooks, ...volumes].map(({ nodeId }) => nodeId));
  const nodes = new Map(all.nodes.entries().filter(([id, { isSelf }]) => used.has(id) || isSelf));
  const outage = all.outage &&
    { ...all.outage, nodes: all.outage.nodes.filter(({ id }) => used.has(id)), workloads: outlooks, volumes };
  return troublesOf({ nodes, workloads, apps: [app], outage, findings: [] });
}

interface DownNode {
  id: string;
  name: string;
  isStopped: boolean;
}

/** Only the outage has the members that were gone before the agent started. */
function downNodes({ nodes, outage }: Symptoms): DownNode[] {
  const failed = nodes.values().filter(({ status }) => status === "failed" || status === "stale")
    .map(({ id, name }) => ({ id, name, isStopped: false }));
  const reported = outage?.nodes.filter(({ id }) => nodes.get(id)?.status !== "live") ?? [];
  return [...new Map([...failed, ...reported].map((node) => [node.id, node])).values()]
    .sort((a, b) => a.name.localeCompare(b.name));
}

/** Omits what is over: the node has returned, or the workload serves on another one. */
function currentOutlooks({ outage, workloads }: Symptoms, down: readonly DownNode[]): Outlook[] {
  return (outage?.workloads ?? []).filter(({ id, nodeId, outcome }) => {
    const workload = workloads.get(id);
    const hasSwitched = outcome !== "waits" && workload !== undefined &&
      toneOf(statusOf(workload)) === "good";
    return !hasSwitched && down.some((node) => node.id === nodeId);
  });
}

/** What services do, the worst first: the outcome, and the verb for one and for several. */
const OUTCOMES = [
  ["waits", "is waiting", "are waiting"],
  ["switches", "is switching", "are switching"],
  ["serves", "keeps serving", "keep serving"],
] as const;

function ofNodes(down: readonly DownNode[], symptoms: Symptoms & { outlooks: readonly Outlook[] }): Trouble {
  const isTheirs = ({ nodeId }: { nodeId: string }) => down.some(({ id }) => id === nodeId);
  const { outage } = symptoms;
  const rank = ({ outcome }: Outlook) => OUTCOMES.findIndex(([each]) => each === outcome);
  const outlooks = symptoms.outlooks.filter(isTheirs).sort((a, b) => rank(a) - rank(b));
  // A service counts once, with the worst outcome of its replicas.
  const services = Array.from(
    Map.groupBy(outlooks, (each) => subjectOf(each).name).values(),
    ([worst]) => worst,
  );
  const counts = OUTCOMES.flatMap(([outcome, one, several]) => {
    const { length } = services.filter((each) => each.outcome === outcome);
    return length === 0 ? [] : `${formatCount(length, "service")} ${length === 1 ? one : several}`;
  });
  const isKnown = outage?.nodes.some(({ id }) => isTheirs({ nodeId: id }));
  const extent = counts.join(", ") ||
    (isKnown ? `no service waits for ${down.length === 1 ? "it" : "them"}` : "");
  const isUrgent = services.some(({ outcome }) => outcome !== "serves") || outage?.lacksMajority || !isKnown;
  return {
    tone: isUrgent ? "bad" : "warn",
    title: [causeOf(down, symptoms), extent].filter(Boolean).join(": "),
    route: down.length === 1 && symptoms.nodes.has(down[0].id) ? ["nodes", down[0].name] : undefined,
    lines: linesOf([
      ...services.map((each) => ({ ...subjectOf(each), text: each.text })),
      ...(outage?.volumes ?? []).filter(isTheirs).map(({ volume, owner, nodeId, copiesLeft }) => ({
        name: owner === "" ? `volume ${volume}` : `the data of ${owner}`,
        text: shortageOf(copiesLeft, down.find(({ id }) => id === nodeId)!),
      })),
    ]),
    next: isKnown ? adviceOf(down, { services, lacksMajority: outage!.lacksMajority }) : undefined,
  };
}

function shortageOf(copiesLeft: number, { name }: DownNode): string {
  if (copiesLeft === 0) return "no copy in sync can be reached";
  const copies = copiesLeft === 1 ? "only one copy" : `${copiesLeft} copies`;
  return `${copies} until ${name} is back, or the cluster has made a new one on another node`;
}

function causeOf(down: readonly DownNode[], { nodes, outage }: Symptoms): string {
  const names = formatNames(down.map(({ name }) => name));
  const isOne = down.length === 1;
  if (down[0].isStopped) {
    return isOne ? `The agent of ${names} is stopped` : `The agents of ${names} are stopped`;
  }
  const self = nodes.values().find(({ isSelf }) => isSelf)?.name ?? "This node";
  return outage?.lacksMajority ? `${self} cannot reach ${names}` : `${names} ${isOne ? "is" : "are"} down`;
}

function adviceOf(
  down: readonly DownNode[],
  { services, lacksMajority }: { services: readonly Outlook[]; lacksMajority: boolean },
): string {
  const names = formatNames(down.map(({ name }) => name));
  const giveUp = `If ${down.length === 1 ? "it" : "they"} will not return, run "hypercore node lost ${
    down.length === 1 ? names : "NODE…"
  }", which gives up all data that no other node or backup has.`;
  if (down[0].isStopped) {
    return `Containers may still run on ${names}, but nothing restarts them until you start the agent. ${giveUp}`;
  }
  if (lacksMajority) {
    return `This node has no majority, so it may be the one that is cut off. Look at another node, or bring ${names} back. ${giveUp}`;
  }
  if (services.some(({ outcome }) => outcome === "waits")) {
    return `The waiting services need you: bring ${names} back. ${giveUp}`;
  }
  const isSwitching = services.some(({ outcome }) => outcome === "switches");
  return `${isSwitching ? "The switch needs no help. Then bring" : "Bring"} ${names} back. ${giveUp}`;
}

function subjectOf({ id, application, name }: Outlook): Subject {
  return application === ""
    ? { name, route: ["workloads", id] }
    : { name: `${application}/${name}`, route: ["apps", application] };
}

/** What happens next to a workload, by its status. */
const NEXT: Readonly<Record<string, string>> = {
  "backing-off": "Its node restarts it, with growing pauses. Its log may say why it ends.",
  failed: "It is not restarted by itself. Its log may say why it has ended.",
  unhealthy: "Its health check is repeated. Its log may say why that fails.",
};

/** Reports the services of an application whose trouble no unreachable node explains. */
function ofServices(
  app: AppState,
  { workloads, explained }: Pick<Symptoms, "workloads"> & { explained: ReadonlySet<string> },
): Trouble[] {
  const toneOfId = (id: string) => workloads.has(id) ? toneOf(statusOf(workloads.get(id)!)) : "bad";
  const isOwn = ({ name, workloadIds }: ServiceState) => {
    const sentence = sentenceOf(app, name);
    // A replica can be starting on another node before the agent's answers say so.
    const well = ["good", "idle", ...sentence?.endsWith("is unreachable") ? ["busy"] : []];
    return sentence !== undefined &&
      (workloadIds.length === 0 ||
        workloadIds.some((id) => !explained.has(id) && !well.includes(toneOfId(id))));
  };
  const services = app.services.filter(isOwn);
  if (services.length === 0) return [];
  const down = services.filter(({ ready }) => ready === 0);
  const named = down.length > 0 ? down : services;
  const state = `${named.length === 1 ? "is" : "are"} ${down.length > 0 ? "down" : "degraded"}`;
  const statuses = services.flatMap(({ workloadIds }) => workloadIds)
    .flatMap((id) => workloads.get(id) ?? []).map(statusOf);
  return [{
    tone: down.length > 0 ? "bad" : "warn",
    title: `${app.name}: ${formatNames(named.map(({ name }) => name))} ${state}`,
    route: ["apps", app.name],
    lines: mergeSentences(services.map(({ name }) => sentenceOf(app, name)!)).map((text) => ({
      subjects: [],
      text,
    })),
    next: NEXT[statuses.find((status) => status in NEXT) ?? ""],
  }];
}

/** Returns the agent's description of a service's trouble; undefined if it has none. */
function sentenceOf({ troubles }: AppState, service: string): string | undefined {
  return troubles.find((text) => text.startsWith(`"${service}" `));
}

function ofRollout({ name, problem, revision }: AppState): Trouble[] {
  if (problem === "") return [];
  return [{
    tone: revision === 0n ? "bad" : "warn",
    title: `${name}: the last ${revision === 0n ? "deployment" : "update"} failed`,
    route: ["apps", name],
    lines: [{ subjects: [], text: problem }],
    next: `${
      revision === 0n ? "Nothing serves" : `Revision ${revision} stays in place`
    } until you deploy again.`,
  }];
}

function ofWorkloads(status: string, workloads: readonly WorkloadView[]): Trouble {
  const [one, several] = status === "failed"
    ? ["has failed", "have failed"]
    : status === "backing-off"
    ? ["keeps crashing", "keep crashing"]
    : [`is ${status}`, `are ${status}`];
  return {
    tone: toneOf(status),
    title: `${formatCount(workloads.length, "workload")} ${workloads.length === 1 ? one : several}`,
    lines: linesOf(
      workloads.map((each) => ({ name: titleOf(each), route: ["workloads", each.id], text: each.reason })),
    ),
    next: NEXT[status],
  };
}

/**
 * Groups the results of the check by their cause and text, and its forecasts into one. Omits what the other troubles say, except for the `stricken`
 * applications, which the condition of a node has brought down.
 */
function ofFindings(
  { findings, outage }: Symptoms,
  { down, stricken }: { down: readonly DownNode[]; stricken: readonly Finding[] },
): (Trouble & { hasEffects: boolean })[] {
  const short = new Set(outage?.volumes.map(({ volume }) => volume));
  const isSymptom = ({ topic, subject, outcome, text }: Finding) =>
    ["majority", "node"].includes(topic) || ["down", "unhealthy"].includes(outcome) ||
    (topic === "unreachable" && !text.includes("revoked")) ||
    (topic === "port" && down.some(({ name }) => name === subject)) ||
    (topic === "copies" && short.has(subject) && text.includes("copies in sync"));
  const own = findings.filter((each) => isTrouble(each.status) && !isSymptom(each));
  const remedyOf = ({ remedy, commands }: Finding) =>
    remedy + (commands.length > 0 ? `: ${commands.join("; ")}` : "");
  const sharedOf = ({ summary, ...finding }: Finding): Finding => {
    const { text, remedy } = summary ?? finding;
    const { subject } = finding;
    return { ...finding, text: withoutSubject(text, subject), remedy: withoutSubject(remedy, subject) };
  };
  const facts = own.filter(({ outcome }) => outcome === "");
  const keyOf = ({ topic, subject }: Finding) => `${topic} ${subject}`;
  const keys = new Set(facts.map(keyOf));
  const byCause = Map.groupBy([...stricken, ...facts], ({ cause }) => keys.has(cause) ? cause : "");
  const present = Map.groupBy(byCause.get("") ?? [], (each) => sharedOf(each).text).values()
    .map((same) => {
      const finding = same.length === 1 ? same[0] : sharedOf(same[0]);
      const effects = same.flatMap((each) => byCause.get(keyOf(each)) ?? []);
      return {
        tone: toneOf(finding.status),
        title: `${formatNames(same.map(({ subject }) => subject))}: ${finding.text}`,
        hasEffects: effects.length > 0,
        lines: linesOf(effects.map((each) => ({
          name: each.subject,
          route: each.topic === "application" ? ["apps", each.subject] : undefined,
          text: sharedOf(each).text,
        }))),
        next: finding.text.includes("is catching up")
          ? "The cluster is sending the missing data to that copy."
          : finding.remedy && `What to do: ${remedyOf(finding)}`,
      };
    });
  const risks = own.filter(({ outcome }) => outcome !== "");
  if (risks.length === 0) return [...present];
  return [...present, {
    tone: "warn",
    hasEffects: false,
    title: `At risk if ${down.length > 0 ? "another" : "a"} node dies`,
    lines: Array.from(Map.groupBy(risks, (each) => `${each.outcome} ${remedyOf(each)}`).values(), (same) => ({
      subjects: same.map(({ topic, subject }) => (
        { name: subject, route: topic === "application" ? ["apps", subject] : undefined }
      )),
      text: `${same.length === 1 ? same[0].text : RISKS[same[0].outcome]} → ${remedyOf(same[0])}`,
    })),
  }];
}

/** What the death of their node does to several applications, by the outcome of the forecast. */
const RISKS: Readonly<Record<string, string>> = {
  lost: "would lose data",
  waits: "would stay down",
  returns: "may not return intact",
};

/** Joins the subjects that have the same text. */
function linesOf(statements: readonly (Subject & { text: string })[]): Line[] {
  return Array.from(Map.groupBy(statements, ({ text }) => text), ([text, same]) => ({
    subjects: [...new Map(same.map(({ name, route }) => [name, { name, route }])).values()],
    text,
  }));
}

function isTrouble(status: string): boolean {
  return ["bad", "warn"].includes(toneOf(status));
}
