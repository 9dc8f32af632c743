/**
 * The form of the benchmark's data. All scripts are Bash, stop at their first failure, and have the variables and functions of
 * prelude.sh. They run in the network of a system, in a directory that lasts for one size of one subject.
 */

import type { System } from "./systems.ts";

/** Rows that share their systems and their input. */
export interface Subject {
  name: string;
  /** The usual size of the input, which scripts find in `$N`. Each row is also measured at ten times this size. */
  size: number;
  /** What the size counts, in the plural. */
  unit: string;
  /** Number of Hypercore's nodes; 1 by default. */
  nodes?: number;
  /** Whether each system also has a Docker engine for builds, which scripts call as `builder`. Its CPU time counts. */
  hasBuilder?: boolean;
  /** Starts servers that the rows need, which `owned` disposes. Returns what writes new input before each round of a row. */
  serve?: (systems: readonly System[], owned: AsyncDisposableStack) => Promise<Generate>;
  /** Runs on each system before the rows of a size. */
  setUp?: string;
  /** Runs on each system after the rows of the usual size. */
  tearDown?: string;
  rows: Row[];
}

export type Generate = (round: { row: Row; size: number; id: string }) => Promise<void>;

export interface Job {
  /** Runs before each sample, and is not measured. */
  prepare?: string;
  /** What is measured. Its standard output goes to the file `$OUT`. */
  run: string;
  /** Fails unless the job was really done. */
  check: string;
}

export interface Row extends Job {
  /** Selects the row in `ROWS`. */
  name: string;
  /** The interface that the row calls; the CLI by default. */
  via?: "JSON" | "socket" | "dashboard";
  beside: Peer;
  /** Upper bound of the ratio of CPU times. */
  target?: number;
  /** The size at which the target is judged; the large one by default. */
  targetSize?: "usual" | "large";
}

/** What a row is compared with. It takes the scripts that it lacks from the row. */
export interface Peer extends Partial<Job> {
  name: string;
  system: SystemName;
}

export type SystemName = "hypercore" | "docker" | "earlier";

/** Compares a row with Docker. */
export function docker(job: Partial<Job> = {}): Peer {
  return { name: "Docker", system: "docker", ...job };
}

/** Compares a row with another job on the same nodes, where Docker lacks the feature. */
export function control(name: string, job: Job): Peer {
  return { name, system: "hypercore", prepare: "", ...job };
}

/** Compares a row with the executable in `HYPERCORE_PROGRAM_BEFORE`. */
export const EARLIER: Peer = { name: "earlier build", system: "earlier" };

/** Returns rows that call an interface other than the CLI. */
export function via(name: Row["via"], rows: readonly Row[]): Row[] {
  return rows.map((row) => ({ ...row, via: name }));
}
