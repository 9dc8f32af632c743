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
