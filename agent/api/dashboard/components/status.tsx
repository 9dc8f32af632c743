import type { AppState, RevisionState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { NodeView, WorkloadView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { Finding } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";

/** Severity of a status, which determines its colour and mark. */
export type Tone = "bad" | "warn" | "busy" | "good" | "idle";

type State =
  | (WorkloadView | NodeView | AppState | RevisionState | Finding)["status"]
  | WorkloadView["health"]
  | "cordoned";

const TONES: Partial<Record<State, Tone>> = {
  // The following keys are statuses of workloads.
  running: "good",
  healthy: "good",
  completed: "idle",
  sleeping: "idle",
  paused: "idle",
  stopped: "idle",
  "partly stopped": "idle",
  starting: "busy",
  stopping: "busy",
  "backing-off": "warn",
  unhealthy: "bad",
  stalled: "bad",
  failed: "bad",
  unreachable: "bad",
  // How each status of a `hypercore check` result is shown.
  warning: "warn",
  critical: "bad",
  // Statuses of nodes
  live: "good",
  cordoned: "warn",
  stale: "bad",
  left: "idle",
  // Statuses of applications and revisions
  "rolling out": "busy",
  "being replaced": "busy",
  degraded: "warn",
  down: "bad",
  removing: "busy",
  serving: "good",
  replaced: "idle",
  lost: "warn",
};

/** Returns the status of a workload. For a running workload with a health check, this is the result of the check. */
export function statusOf({ status, health }: Pick<WorkloadView, "status" | "health">): State {
  return status === "running" && health !== "" ? health : status;
}

/** Returns the severity of a status. */
export function toneOf(status: State): Tone {
  return TONES[status] ?? "idle";
}

/** A status in words with a coloured mark. */
export function Status(props: { status: State; tone?: undefined } | { status: string; tone: Tone }) {
  const { status } = props, tone = props.tone === undefined ? toneOf(props.status) : props.tone;
  return <span class={`status ${tone}`}>{status.replaceAll("-", " ")}</span>;
}

/** One figure in a list of the class "tiles". */
export function Tile({ title, value, detail }: { title: string; value: string; detail?: string }) {
  return (
    <div>
      <dt>{title}</dt>
      <dd>
        <strong>{value}</strong> <small>{detail}</small>
      </dd>
    </div>
  );
}

/** Bar that shows the used fraction of a resource. */
export function Meter({ title, share, text }: { title: string; share: number; text: string }) {
  const width = Math.min(1, Math.max(0, share || 0));
  return (
    <div class="meter">
      <span>{title}</span>
      <span class="value">{text}</span>
      <svg viewBox="0 0 100 4" preserveAspectRatio="none" aria-hidden="true">
        <rect class="track" width="100" height="4" />
        <rect class={width > 0.9 ? "full" : "part"} width={width * 100} height="4" />
      </svg>
    </div>
  );
}
