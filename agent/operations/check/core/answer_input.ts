import type { AppReport } from "../../../apps/core/problems.ts";
import type { Finding } from "./finding.ts";
import type { Outage } from "./outage.ts";
import type { Snapshot } from "./snapshot.ts";

/**
 * The data from which `hypercore check` writes its summary of the cluster's health. Backup data from
 * `Snapshots.addBackups` and probe results make the summary more exact, but are optional.
 */
export interface AnswerInput {
  snapshot: Snapshot;
  applications: readonly AppReport[];
  /**
   * What happens next to the workloads of unreachable nodes. If absent, a service that is failing over counts
   * as down.
   */
  outage?: Outage;
  /**
   * The problems that `hypercore check` has found. They tell which volumes the nodes could not find on their
   * disks.
   */
  findings?: readonly Finding[];
}

/**
 * An answer in the summary of `hypercore check`, to a question such as "Is everything running?". `state` is a
 * code for programs, and `text` has complete sentences for people.
 */
export interface Answer<State> {
  state: State;
  text: string;
}
