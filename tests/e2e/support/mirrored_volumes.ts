import type { LiveAgent } from "./live_agent.ts";
import type { LiveCluster } from "./live_cluster.ts";

/** A volume as the API lists it. */
export interface ListedVolume {
  id: string;
  name: string;
  node: string;
  problem?: string;
  copies?: { node: string; state: string }[];
  wantedCopies?: number;
  minCopies?: number;
  /** Decimal. */
  capacityBytes?: string;
  grows?: boolean;
  dataPath?: string;
  dataPathReason?: string;
  backups?: unknown[];
}

/** Returns the volumes of the cluster. Starts no process. */
export async function volumesOn(agent: LiveAgent): Promise<ListedVolume[]> {
  return JSON.parse((await agent.call("hypercore.v1.VolumeService/List")).text).volumes ?? [];
}

/** Waits until a volume is mounted with exactly `count` copies in sync, as `via` sees it. Returns their agents, the holder first. */
export async function untilInSync(
  cluster: LiveCluster,
  { name, count, via = cluster.agents[0] }: { name: string; count: number; via?: LiveAgent },
): Promise<LiveAgent[]> {
  let nodes: string[] = [];
  await cluster.until(`${name} has ${count} copies in sync`, async () => {
    const { node = "", problem, copies = [] } = (await volumesOn(via)).find((each) => each.name === name) ??
      {};
    const inSync = copies.filter(({ state }) => state === "in sync").map((copy) => copy.node);
    nodes = [node, ...inSync.filter((other) => other !== node)];
    return !problem && inSync.length === count;
  });
  return nodes.map((node) => cluster.agents.find((agent) => agent.name === node)!);
}
