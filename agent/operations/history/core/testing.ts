import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type StoredIncident, Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import type { Absence, ObservedReplica, ObservedRollout } from "./observation.ts";
import { topicOf } from "./observation.ts";
import { describeAll } from "./sentences.ts";
import { IncidentTracker } from "./tracker.ts";

type State = MessageInitShape<typeof WorkloadStateSchema>;

/** Returns a replica with a health check and an HTTP port. By default it is the healthy "w1" on n1. */
export function replica(
  { id = "w1", node = "n1", absence, request, ...given }: State & {
    node?: string;
    absence?: Absence;
    request?: State["sourceRequest"];
  } = {},
): ObservedReplica {
  const sourceRequest = { ports: { 80: 80 }, replica: { application: "shop" }, ...request };
  const state = create(
    WorkloadStateSchema,
    { id, status: "running", health: "healthy", startedAtMs: 1n, sourceRequest, ...given } as State,
  );
  const isLive = absence === undefined || absence.kind === "node-shutdown";
  const isAvailable = isLive && !state.stall && state.status === "running" &&
    ["", "healthy"].includes(state.health);
  return { id, isAvailable, instance: { node, state, absence, stall: state.stall?.reason } };
}

/** Test helper that simulates one node's observations of the application "shop". Times are in seconds. */
export class Witness {
  incidents: StoredIncident[] = [];
  visibility = Visibility.FULL;
  applicationIds = ["first"];
  #tracker = new IncidentTracker();

  sees(
    atSeconds: number,
    services: Record<string, ObservedReplica[] | "stopped">,
    rollout?: Partial<ObservedRollout>,
  ): this {
    const changed = this.#tracker.observe(
      {
        subject: "shop",
        name: "shop",
        applicationIds: this.applicationIds,
        services: Object.entries(services).map(([name, replicas]) =>
          replicas === "stopped"
            ? { name, replicas: [], others: [], isStopped: true }
            : { name, replicas, others: [] }
        ),
        rollout: {
          revision: 1,
          servingRevision: 1,
          phase: "done",
          problem: "",
          isOld: false,
          isRollingBack: false,
          ...rollout,
        },
      },
      { nowMs: atSeconds * 1000, visibility: this.visibility, incidents: this.incidents },
    );
    const all = [...this.incidents, ...changed].map((each) =>
      [`${topicOf(each)} ${each.startedAtMs}`, each] as const
    );
    this.incidents = [...new Map(all).values()];
    return this;
  }

  /** Simulates a restart of the agent, which loses its in-memory state. */
  restarts(): this {
    this.#tracker = new IncidentTracker();
    this.incidents = this.incidents.map((each) => ({ ...each, hasGap: each.hasGap || each.endedAtMs === 0 }));
    return this;
  }
}

/** Returns each incident as `START-END SENTENCES`, with times in seconds. */
export function told({ incidents }: Pick<Witness, "incidents">, atSeconds = 0): string[] {
  return describeAll(incidents, atSeconds * 1000).map((
    { startedAtMs, endedAtMs, failure, response, downtimes, impact },
  ) =>
    [
      `${startedAtMs / 1000n}-${endedAtMs / 1000n || ""}`,
      failure,
      response,
      ...downtimes.map(({ services, text }) => `${services}: ${text}.`),
      impact,
    ].join(" ").trim()
  );
}
