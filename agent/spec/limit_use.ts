/** How much is used of something that can run out. `hypercore check` warns from {@linkcode WARNING_SHARE} on. */
export interface LimitUse {
  /** What is counted, such as `vCPUs` or `MiB of memory`. */
  name: string;
  used: number;
  max: number;
  /** What an operator does to get more, with the flag if there is one. */
  remedy: string;
  /** Whether all nodes share the limit. Otherwise it is that of the node which reports it. */
  isOfCluster?: boolean;
}

/** Share of a limit from which its use is reported. */
export const WARNING_SHARE = 0.8;

/** Reports whether at least {@linkcode WARNING_SHARE} of a limit is used. */
export function isNearlyUsedUp({ used, max }: LimitUse): boolean {
  return used > 0 && used / max >= WARNING_SHARE;
}

/** What an operator does if a resource of a node runs out. */
export const REMEDIES = {
  milliCpus: "lower cpus or --cpu, or raise the agent's --vcpu-limit",
  memoryBytes: "lower mem_reservation, mem_limit or --mem, or add memory or a node",
  workloads: "remove ended workloads, or add a node",
  hostPorts: "publish fewer ports, or reach services by domains on one port",
} as const;
