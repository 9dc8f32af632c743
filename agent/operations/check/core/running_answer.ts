import type { AppReport } from "../../../apps/core/problems.ts";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { isHealthy, servesUnchecked } from "../../../cluster/core/instances.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { failsToWake } from "../../../cluster/core/workload_change.ts";
import type { Answer, AnswerInput } from "./answer_input.ts";
import { missingVoters } from "./owner_findings.ts";
import { someOf, type WorkloadInfo } from "./snapshot.ts";

export type RunningState = "running" | "down" | "starting" | "stopped" | "unknown" | "none";

/**
 * What a service can be doing instead of running, worst first. Each entry has the resulting state, and the
 * wording for one and for several services.
 */
const ACTIVITIES = {
  down: ["down", "is down", "are down"],
  leftStopped: ["down", "is stopped because its update failed", "are stopped because their update failed"],
  unhealthy: ["down", "fails its health check", "fail their health checks"],
  unseen: ["unknown", "may be down", "may be down"],
  failover: ["starting", "is failing over to another node", "are failing over to other nodes"],
  starting: ["starting", "is starting", "are starting"],
  stopped: ["stopped", "was stopped on purpose", "were stopped on purpose"],
  failedJob: ["running", "has failed", "have failed"],
  // A service may have no replicas by design, for example if it only runs jobs.
  scaledToZero: ["running", "is scaled to 0", "are scaled to 0"],
} as const;

type Activity = keyof typeof ACTIVITIES | "running";

/** A service of an application, or a standalone workload. */
interface Service {
  name: string;
  activity: Activity;
}

/** Answers "Is everything running?". A service runs if at least one of its replicas is known to serve. */
export function runningAnswer(knowledge: AnswerInput): Answer<RunningState> {
  const { snapshot, applications } = knowledge;
  const services = [
    ...applications.flatMap((each) => servicesOf(each, knowledge)),
    ...snapshot.workloads.filter(({ request }) => request.replica === undefined)
      .map((each) => ({ name: each.name, activity: activityOf(each, knowledge) })),
  ];
  if (services.length === 0) {
    const hasScheduled = applications.some((each) => each.services.some(({ schedule }) => schedule));
    return { state: "none", text: `${hasScheduled ? "Only scheduled" : "No"} services are deployed.` };
  }
  const byActivity = Map.groupBy(services, ({ activity }) => activity);
  const running = byActivity.get("running")?.length ?? 0;
  if (running === services.length) {
    const all = running === 2 ? "Both" : `All ${running}`;
    const text = running === 1 ? `${services[0].name} is running.` : `${all} services are running.`;
    return { state: "running", text };
  }
  const others = Object.entries(ACTIVITIES).flatMap(([activity, [state, one, several]]) => {
    const names = byActivity.get(activity as Activity)?.map(({ name }) => name) ?? [];
    return names.length === 0
      ? []
      : { state, text: `${someOf(names)} ${names.length === 1 ? one : several}` };
  });
  const details = others.map(({ text }) => text).join("; ");
  const count = `${running} of ${countOf(services.length, "service")} ${
    running === 1 ? "is" : "are"
  } running`;
  const state = running === 0 && others[0].state === "running" ? "stopped" : others[0].state;
  return { state, text: services.length === 1 ? `${details}.` : `${count}. ${details}.` };
}

function servicesOf(application: AppReport, knowledge: AnswerInput): Service[] {
  const { status, problems } = application;
  if (status === "removing") return [];
  const isUpdating = status === "rolling out" && problems.length === 0;
  const failure = isUpdating ? "starting" : status === "unhealthy" ? "unhealthy" : "down";
  // A scheduled service is not meant to be running. It has its own finding if its runs fail.
  return application.services.filter(({ schedule }) => !schedule).map(
    ({ name, ready, replicas, stopped, workloadIds }): Service => {
      const service = { name: `${application.name}/${name}` };
      if (ready > 0) return { ...service, activity: "running" };
      // A global service has no replicas while no node meets its constraints, which is a problem.
      const problem = problems.find((each) => each.service === name);
      if (replicas === 0 && !problem) return { ...service, activity: "scaledToZero" };
      if (problem?.isFailedJob) return { ...service, activity: "failedJob" };
      if (problem?.isLeftStopped) return { ...service, activity: "leftStopped" };
      if (stopped >= replicas && !problem) return { ...service, activity: "stopped" };
      const inOutage = knowledge.snapshot.workloads.filter(({ state }) => workloadIds.includes(state.id))
        .map((each) => activityInOutage(each, knowledge)).find((each) => each !== undefined);
      return { ...service, activity: inOutage ?? failure };
    },
  );
}

function activityOf(workload: WorkloadInfo, knowledge: AnswerInput): Activity {
  const { snapshot } = knowledge;
  const { state, nodeId = "" } = workload;
  if (workload.hasPredecessor) return "running";
  if (state.status === "stopped") return "stopped";
  const isOnLiveNode = snapshot.nodes.get(nodeId)?.life === "live" &&
    missingVoters(snapshot, workload).length === 0;
  if (isOnLiveNode && (isHealthy(state) || servesUnchecked(state)) && !failsToWake(state)) return "running";
  const inOutage = activityInOutage(workload, knowledge);
  if (inOutage !== undefined || !isOnLiveNode) return inOutage ?? "down";
  if (state.status === "running" && state.health === "unhealthy") return "unhealthy";
  const isStarting = state.status === "starting" || state.health === "starting";
  return isStarting && state.restarts === 0 ? "starting" : "down";
}

/**
 * For a workload that is not serving, returns its status if an unreachable node is the cause. Returns
 * undefined if the workload is simply down.
 */
function activityInOutage(workload: WorkloadInfo, { snapshot, outage }: AnswerInput): Activity | undefined {
  const { name, nodeId = "", request: { replica } } = workload;
  const life = snapshot.nodes.get(nodeId)?.life;
  // Report the workload as "unseen" if it may still be running. That is so if its node's agent has stopped,
  // because containers outlive the agent. It is also so if this node has no majority, because this node may
  // be the one that is cut off.
  if (life === "left" || (life !== "live" && !isMajority(snapshot.headcount))) return "unseen";
  const outlook = outage?.workloads.find((each) =>
    each.application === replica?.application && each.name === (replica?.service ?? name)
  );
  return outlook?.outcome === "switches" ? "failover" : undefined;
}
