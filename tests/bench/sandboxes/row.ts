import type { LiveAgent } from "../../e2e/support/live_agent.ts";

export const CLUSTER_SERVICE = "cluster.services.api.ClusterService";

/** A comparison, with one value of each side for each turn. Values are milliseconds, unless the title has a unit. */
export interface Row {
  title: string;
  own: number[];
  /** What the row is compared with. */
  peer: string;
  other: number[];
  /** The greatest ratio that meets the target. */
  target?: number;
}

/** Calls a method of the API, `package.Service/Method`. Throws if the call fails. */
export async function call<T>(agent: LiveAgent, method: string, body: unknown): Promise<T> {
  const { status, text } = await agent.call(method, body);
  if (status !== 200) throw new Error(`Cannot call "${method}": ${status} ${text}`);
  return JSON.parse(text);
}
