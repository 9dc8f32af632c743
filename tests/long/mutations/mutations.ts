import type { FaultName } from "../../sim/nodes/faults.ts";

/** A deliberate bug of the agent, and the round of the simulation that reveals it. */
export interface Mutation {
  file: string;
  edits: [before: string, after: string][];
  /** The seed also selects `copies` and `min_copies`. */
  round: [seed: number, fault: FaultName];
  /** What the failed check says. */
  message: RegExp;
  /** Whether a second run must have the same timeline. */
  isRepeated?: boolean;
}

const MOUNT = "agent/storage/mirrors/volume_mount.ts";
const HELD = "agent/storage/mirrors/held_volume.ts";
const PROTOCOL = "agent/storage/mirrors/core/protocol.ts";
const MIRRORING = "agent/storage/volumes/core/mirroring.ts";
const FAILOVER = "agent/spec/failover.ts";

/** Bugs that the agent has had. */
const UNDONE_FIXES: Record<string, Mutation> = {
  "without bfb9e34e, one hanging disk counts against both mirrors": {
    file: MOUNT,
    edits: [["state.isGuess &&", "false &&"]],
    round: [3, "a mirror's disk hangs"],
    message: /restarted without need/,
    isRepeated: true,
  },
  "without 9ffc8b61, a growth drops a healthy mirror": {
    file: MOUNT,
    edits: [["asked.length > 1", "false"], ["error instanceof PeerError && mirrors.length > 1", "false"]],
    round: [3, "the volume grows while a mirror's agent is away"],
    message: /restarted without need/,
    isRepeated: true,
  },
  "without a5f70d61, a holder that reaches no mirror keeps the volume": {
    file: HELD,
    edits: [["await this.#leaveIfShort(error);", ""]],
    round: [3, "the holder's firewall blocks the mirrors' ports"],
    message: /the client waits/,
    isRepeated: true,
  },
};

const OF_SAFETY: Record<string, Mutation> = {
  "an earlier error of the file system hides a later one": {
    file: MOUNT,
    edits: [["isErrorOnRecord(this.value)", "this.value.mirroring!.errorCount"]],
    round: [0, "all machines lose power at a second error of the file system"],
    message: /a differing block is overwritten/,
  },
  "a holder without a majority goes on alone after a while": {
    file: MOUNT,
    edits: [[
      "if (verdict === undefined) {",
      "if (verdict === undefined) { setTimeout(() => this.copy.primary.serve([]), 5_000);",
    ]],
    round: [0, "the holder is cut off"],
    message: /two writers/,
  },
  "only the agent enforces a lease": {
    file: "agent/storage/volumes/leases.ts",
    edits: [["await fence.set(deadlines);", ""]],
    round: [0, "the holder is cut off without its agent"],
    message: /outlives its lease/,
  },
  "a holder trusts its copy after a reboot": {
    file: MOUNT,
    edits: [["#isUninterrupted = false;", "#isUninterrupted = true;"]],
    round: [0, "the holder returns from a snapshot"],
    message: /confirmed writes are missing/,
  },
  "a mirror is dropped without a vote": {
    file: MOUNT,
    edits: [["if (drop !== undefined &&", "if (drop) await this.copy.primary.serve([]); else if (false &&"]],
    round: [0, "a mirror dies"],
    message: /may take over, but lacks a confirmed write/,
  },
  "copies are not compared after a crash": {
    file: PROTOCOL,
    edits: [["const isEqual = answer === newest", "const isEqual = true"]],
    round: [0, "a mirror loses power just before the holder"],
    message: /mounts copies that differ/,
  },
  "a move takes a volume that is still mounted": {
    file: "agent/storage/mirrors/takeovers.ts",
    edits: [["await nodes.client(from).release({ names }, { signal, timeoutMs: NO_TIMEOUT });", ""]],
    round: [1, "the database moves"],
    message: /loses what the database had not synced/,
  },
  "a restore unmounts the replaced image by force": {
    file: "agent/storage/mirrors/restored_images.ts",
    edits: [["await this.flush(name);", ""], ["mount.close()", "mount.abort()"]],
    round: [3, "restores are interrupted"],
    message: /the kept image lacks/,
  },
  "a drop ignores min_copies": {
    file: MIRRORING,
    edits: [[">= minCopiesOf(register)", ">= 1"]],
    round: [1, "a mirror dies"],
    message: /fewer copies than min_copies/,
  },
};

const OF_AVAILABILITY: Record<string, Mutation> = {
  "heartbeats renew no lease": {
    file: "agent/storage/volumes/core/lease.ts",
    edits: [["return isMirrored(value) &&", "return false &&"]],
    round: [0, "only the mirror's agent runs"],
    message: /the client waits/,
  },
  "a node that has left is awaited although its writes have ceased": {
    file: FAILOVER,
    edits: [['return writes !== "ceased";', "return true;"]],
    round: [0, "the holder shuts down without a hand-over"],
    message: /the client waits/,
  },
  "a mount waits for a dead mirror that it needs": {
    file: HELD,
    edits: [["isOver && this.isHeld", "false"]],
    round: [1, "a mirror dies"],
    message: /the client waits/,
  },
  "a witness tells no mirror to take over": {
    file: "agent/storage/mirrors/witness.ts",
    edits: [["this.#tell(nodeId, value.holder)", "nodeId"]],
    round: [1, "the holder loses packets until a mirror takes over"],
    message: /not within .*: a mirror takes over|the client waits/,
  },
  "mirrors do not track their recent writes": {
    file: MOUNT,
    edits: [["mirrors.length < 2", "true"]],
    round: [3, "the holder of much data dies"],
    message: /the client waits/,
  },
  "a holder keeps its workloads while it compares its copy": {
    file: MOUNT,
    edits: [["return fetching !== undefined &&", "return false &&"]],
    round: [0, "the holder of much data reboots at once"],
    message: /the client waits/,
  },
  "a holder with a full disk drops its mirrors at a mount": {
    file: MOUNT,
    edits: [["!nodes.canStore(nodeId) || await ballast.isFull()", "false"]],
    round: [0, "all machines with much data reboot, and the holder's disk is full"],
    message: /the client waits/,
  },
  "an outvoted copy stays in the data path": {
    file: MOUNT,
    edits: [["this.isOpen && !inSync().includes(id)", "false"]],
    round: [2, "a mirror's disk damages a block"],
    message: /still need the outvoted copy/,
  },
  "an absent agent gets no grace": {
    file: FAILOVER,
    edits: [["? AGENT_GRACE_MS :", "? 0 :"]],
    round: [0, "the holder's agent starves"],
    message: /restarted without need/,
  },
  "all mirrors are dropped if one fails": {
    file: PROTOCOL,
    edits: [["!failed.includes(id)", "failed.length === 0"]],
    round: [2, "a mirror dies"],
    message: /the healthy copy on n. is dropped/,
  },
  "a move ends both instances": {
    file: "agent/scheduling/moves/mover.ts",
    edits: [
      ["!isKept && this.#cluster.generation(workload) !== undefined", "true"],
      ["remainingNodeId: workload.nodeId,", ""],
    ],
    round: [0, "moves of a web server are interrupted"],
    message: /no web server is left/,
  },
};

const OF_REPORTS: Record<string, Mutation> = {
  "each copy is reported as in sync": {
    file: MIRRORING,
    edits: [['return "missing"', 'return "in sync"']],
    round: [0, "a mirror dies"],
    message: /does not report that the copy on n. lacks writes/,
  },
};

export const MUTATIONS = { ...UNDONE_FIXES, ...OF_SAFETY, ...OF_AVAILABILITY, ...OF_REPORTS };
