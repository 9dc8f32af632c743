import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Finding } from "./finding.ts";
import type { Outage } from "./outage.ts";
import type { Snapshot } from "./snapshot.ts";

/** What a node knows. `Snapshots.addBackups` and the probes of a check make the answers more exact, but are not required. */
export interface Knowledge {
  snapshot: Snapshot;
  applications: readonly AppState[];
  /** Without it, a service that is failing over counts as down. */
  outage?: Outage;
  /** The current findings, which tell of the volumes that probes have not found on their disks. */
  findings?: readonly Finding[];
}

/** An answer as a code for programs, and as one or more complete sentences. */
export interface Answer<State> {
  state: State;
  text: string;
}
