/** A row of docs/reference/limits.md, and the input that exceeds it. */

import type { TestNode } from "../cluster/nodes.ts";

/** A call of the API in JSON. By default, it has the token in the data directory. */
export interface Call {
  method: string;
  body: object;
  token?: string;
}

/** What a client sends: a call, a raw request, or a command line in a project with these files. */
export type Input =
  | Call
  | { path: string; type: string; bytes: Uint8Array<ArrayBuffer>; encoding?: string }
  | { args: string[]; files: Record<string, string> };

export interface Limit {
  /** The first column of the row. */
  what: string;
  value: number;
  unit?: "bytes" | "ms";
  /** Returns inputs that have `size` of what is limited. Absent if no single input exceeds the limit. */
  inputs?: (size: number) => Input[];
  /** For a limit on what accumulates: fills the node up to `size`, and returns the input that adds one more. */
  fill?: (node: TestNode, size: number) => Promise<Input>;
  /** What the error says at ten times the limit, if that is not the limit's value. */
  error?: RegExp;
  /** Whether the inputs take too much CPU time for the gate. */
  isCostly?: boolean;
}

const UNITS = {
  bytes: [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"], [1, "bytes"]],
  ms: [[86_400_000, "days"], [3_600_000, "hours"], [60_000, "minutes"], [1_000, "seconds"]],
} as const;

/** Returns a limit as the reference writes it, in the largest unit that divides it. */
export function figureOf({ value, unit }: Limit): string {
  if (unit === undefined) return value.toLocaleString("en-US");
  const [size, name] = UNITS[unit].find(([size]) =>
    value % size === 0 && (unit === "bytes" || value > size)
  )!;
  return `${(value / size).toLocaleString("en-US")} ${name}`;
}

export function times<T>(length: number, item: (at: number) => T): T[] {
  return Array.from({ length }, (_, at) => item(at));
}

/** Returns the dry run and the real call of a deployment. */
export function deployments(application: object): Call[] {
  return [true, false].map((dryRun) => ({
    method: "hypercore.v1.AppService/Deploy",
    body: { application: { name: "shop", ...application }, dryRun },
  }));
}

export function service(name: string, template: object = {}): object {
  return { name, template: { imageRef: "web:1", ...template } };
}

/** Returns the dry runs and the real calls that deploy a service with these fields, and that spawn such a workload. */
export function workloads(fields: object): Input[] {
  const spawns = [true, false].map((dryRun) => ({
    method: "cluster.services.api.ClusterService/Spawn",
    body: { imageRef: "web:1", ...fields, dryRun },
  }));
  return [...deployments({ services: [service("web", fields)] }), ...spawns];
}
