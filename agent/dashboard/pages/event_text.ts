import type { ClusterEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { Cluster } from "../cluster.ts";
import { linkTo } from "../route.ts";
import type { Tone } from "../components/status.tsx";

/** Description of an event for the timeline. */
export interface EventText {
  tone: Tone;
  /** Name of the workload or node that the event is about. */
  subject: string;
  /** Link to the dashboard page of the workload or node; absent if there is none. */
  link?: string;
  text: string;
}

const TONES: Readonly<Record<string, Tone>> = {
  joined: "good",
  left: "idle",
  failed: "bad",
  spawned: "busy",
  started: "good",
  exited: "warn",
  "oom-killed": "bad",
  "restart-scheduled": "warn",
  "disk-nearly-full": "warn",
  healthy: "good",
  unhealthy: "bad",
  "backup-failed": "bad",
  "backed-up": "good",
  woken: "good",
  "wake-failed": "bad",
};

/** Describes an event of the cluster; returns undefined for events that are not shown to users. */
export function describeEvent({ node, event }: ClusterEvent, cluster: Cluster): EventText | undefined {
  const toNode = { subject: node, link: linkTo("nodes", node) };
  switch (event.case) {
    case "member":
      if (event.value === "updated") return undefined;
      return { ...toNode, tone: TONES[event.value] ?? "idle", text: event.value };
    case "workload": {
      const { id, type, detail } = event.value;
      const what = type.replaceAll("-", " ");
      return {
        tone: TONES[type] ?? "idle",
        subject: cluster.workloadTitle(id),
        link: cluster.workloads.has(id) ? linkTo("workloads", id) : undefined,
        text: detail.startsWith(what) ? `${detail}, ${node}` : `${what} on ${node}${detail && `: ${detail}`}`,
      };
    }
    case "user":
      return { tone: "idle", subject: event.value.name, text: "event of an operator" };
    case "note":
      return { ...toNode, tone: "busy", text: event.value };
    default:
      return undefined;
  }
}
