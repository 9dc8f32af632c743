/** The copy of a workload on the destination node of a move. */
export interface Successor {
  nodeId: string;
  generation: number;
}

/** Lease that keeps a workload's process stopped while its successor copies the latest changes of the volumes. */
export interface Hold extends Successor {
  /** Id of the workload whose move this is. The other workloads of its group are held with it. */
  leaderId: string;
  /** Whether the workload is being given away. The end of the lease then releases nothing. */
  isEnding?: boolean;
  /** Names of all volumes that move. */
  volumes: readonly string[];
  /** Cancels the timer of the lease. */
  cancel(): void;
}
