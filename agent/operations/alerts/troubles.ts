import type { Trouble as TroubleMessage } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import type { AppState } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutSubject, withoutVolumes } from "../../../runtime/lib/wording/repeats.ts";
import { conditionText } from "../../cluster/state/core/liveness/conditions.ts";
import { TROUBLES } from "../../scheduling/apps/core/troubles.ts";
import { backupSummary, lateBackups, lateOffsite } from "../loss/core/findings.ts";
import { type NodeInfo, reachIn, type Snapshot, type VolumeInfo } from "../loss/core/snapshot.ts";
import { copyAlarm, divergence } from "../../storage/volumes/core/mirroring.ts";
import type { NodeReach } from "../../storage/volumes/core/node_reach.ts";

/** Something that is wrong now. Its kind and subject identify it. */
export type Trouble = Omit<TroubleMessage, "$typeName">;

/** The state of a cluster as one node sees it. */
export interface Assessment {
  troubles: Trouble[];
  /** Keys of what can be called neither in trouble nor well: applications in a rollout, and backups of unreachable nodes. */
  undecided: ReadonlySet<string>;
}

/** Returns what is in trouble now: applications, then nodes, volumes and backups. */
export function assess(snapshot: Snapshot, applications: readonly AppState[]): Assessment {
  const late = [...lateBackups(snapshot), ...lateOffsite(snapshot)]
    .map(({ topic: kind, subject, text }) => ({ kind, subject, status: "late", text }));
  const rolling = applications.filter(({ status }) => status === "rolling out");
  const away = snapshot.workloads.filter(({ nodeId = "" }) => snapshot.nodes.get(nodeId)?.life !== "live");
  const reach = reachIn(snapshot);
  return {
    troubles: [
      ...applications.flatMap(ofApplication),
      ...snapshot.nodes.values().flatMap(ofNode),
      ...snapshot.volumes.flatMap((volume) => ofVolume(volume, reach)),
      ...late,
    ],
    undecided: new Set([
      ...rolling.flatMap(({ name: subject }) =>
        ["application", "rollout"].map((kind) => keyOf({ kind, subject }))
      ),
      ...away.map(({ name: subject }) => keyOf({ kind: "backup", subject })),
    ]),
  };
}

export function keyOf({ kind, subject }: Pick<Trouble, "kind" | "subject">): string {
  return `${kind} ${subject}`;
}

/** Returns what a trouble says apart from its subject. It is the same for the many troubles that one cause makes. */
export function gistOf({ kind, subject, text }: Trouble): string {
  if (kind === "backup") return backupSummary(text.split(": ").slice(1).join(": "));
  const general = withoutVolumes(withoutSubject(text, subject));
  return kind === "application"
    ? [...new Set(general.split("; ").map((each) => each.replace(/^"[^"]+" /, "a service ")))].join("; ")
    : general;
}

function ofApplication({ name: subject, status, problem, troubles }: AppState): Trouble[] {
  if (status === "rolling out" && troubles.length > 0) {
    return [{ kind: "application", subject, status: "down", text: troubles.join("; ") }];
  }
  if (status === "rolling out" || status === "removing") return [];
  return [
    ...TROUBLES.some((each) => each === status)
      ? [{ kind: "application", subject, status, text: troubles.join("; ") }]
      : [],
    ...problem === "" ? [] : [{ kind: "rollout", subject, status: "failed", text: problem }],
  ];
}

function ofVolume({ register }: VolumeInfo, reach: NodeReach): Trouble[] {
  const subject = register.name;
  const diverged = divergence(subject);
  const alarm = diverged ?? copyAlarm(register, reach);
  const status = diverged ? "set aside" : "too few copies";
  return alarm ? [{ kind: "volume", subject, status, text: `${alarm.text}; ${alarm.remedy}` }] : [];
}

function ofNode({ name: subject, life, conditions = [] }: NodeInfo): Trouble[] {
  const text = conditionText(conditions);
  if (text !== undefined) return [{ kind: "node", subject, status: "cannot serve", text }];
  if (life === "live" || life === "revoked") return [];
  return [{
    kind: "node",
    subject,
    status: life,
    text: life === "left" ? "its agent was stopped" : "it does not answer",
  }];
}
