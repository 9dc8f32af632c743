import type { Voter } from "./core/register.ts";
import type { Registers } from "./registers.ts";

/** What the volumes of a node need from its cluster. */
export interface VolumeCluster {
  registers: Registers;
  /** Whether this node has yet to receive the cluster's records. */
  readonly isBehind: boolean;
  /** Whether this node reaches a majority of the members. */
  readonly hasMajority: boolean;
  /** Tries to fetch the cluster's records if this node is behind. */
  catchUp(): Promise<void>;
  /** Returns the reason why this node may not know all volumes of the cluster; undefined if it knows them all. */
  uncertainty(): string | undefined;
  /** Asks other members whether a volume with this name can be created. Returns the reason if it cannot. */
  objection(name: string): Promise<string | undefined>;
  /** Reports whether a member is reachable. */
  isLive(nodeId: string): boolean;
  isRevoked(nodeId: string): boolean;
  /** Returns the voters of all other live members. The first ones are preferred. */
  voters(): Voter[];
  /** Tells the operator something, as an event. */
  note(text: string): void;
}
