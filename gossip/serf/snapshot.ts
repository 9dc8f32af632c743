import { formatHostPort } from "../../runtime/lib/hosts.ts";
import type { SerfEvent } from "./events.ts";

/** Minimum size at which a snapshot file is compacted, in bytes. */
const COMPACT_MIN_BYTES = 128 * 1024;
/** Compaction threshold of a snapshot per alive member, in bytes. The total threshold is at least {@linkcode COMPACT_MIN_BYTES}. */
const COMPACT_MEMBER_BYTES = 256;
/** Maximum size of a snapshot file, in bytes. Larger files are rejected. */
export const MAX_SNAPSHOT_BYTES = 64 * 1024 * 1024;

/**
 * The latest known values of Serf's three Lamport clocks: for join and leave messages, for user events, and
 * for queries.
 */
export interface SnapshotClocks {
  member: number;
  event: number;
  query: number;
}

/** The members and Lamport clocks that were read from a Serf snapshot file after a restart. */
export interface Replay {
  /** Alive members: name to `host:port`. */
  alive: Map<string, string>;
  clocks: SnapshotClocks;
}

/**
 * Parses a snapshot in Serf's format. Skips invalid lines, such as a truncated last line. Ignores everything that was recorded
 * before the node last left the cluster, unless `rejoinAfterLeave` is set.
 */
export function replaySnapshot(text: string, options: { rejoinAfterLeave?: boolean } = {}): Replay {
  let alive = new Map<string, string>();
  const clocks: SnapshotClocks = { member: 0, event: 0, query: 0 };
  for (const line of text.split("\n")) {
    const colon = line.indexOf(": ");
    const key = colon < 0 ? line : line.slice(0, colon);
    const value = colon < 0 ? "" : line.slice(colon + 2);
    switch (key) {
      case "alive": {
        const space = value.lastIndexOf(" ");
        if (space > 0) alive.set(value.slice(0, space), value.slice(space + 1));
        break;
      }
      case "not-alive":
        alive.delete(value);
        break;
      case "clock":
        clocks.member = time(value) ?? clocks.member;
        break;
      case "event-clock":
        clocks.event = time(value) ?? clocks.event;
        break;
      case "query-clock":
        clocks.query = time(value) ?? clocks.query;
        break;
      case "leave":
        if (options.rejoinAfterLeave) break;
        alive = new Map();
        clocks.member = clocks.event = clocks.query = 0;
        break;
    }
  }
  return { alive, clocks };
}

function time(text: string): number | undefined {
  const value = Number(text);
  return text !== "" && Number.isSafeInteger(value) && value >= 0 ? value : undefined;
}

/**
 * Keeps track of Serf's snapshot file, which lists the alive members and the Lamport clocks. Formats changes
 * as lines to append to the file, and decides when to compact it.
 */
export class SnapshotLog {
  readonly #alive: Map<string, string>;
  readonly #clocks: SnapshotClocks;
  #bytes = 0;
  #hasLeft = false;

  /**
   * Continues an existing Serf snapshot file. `replay` is the state that was read from the file, and `bytes`
   * is the file's size.
   */
  constructor(replay: Replay, bytes: number) {
    this.#alive = new Map(replay.alive);
    this.#clocks = { ...replay.clocks };
    this.#bytes = bytes;
  }

  /**
   * Applies a gossip event, such as a member joining, to the snapshot's state. Returns the lines to append to
   * the snapshot file, or an empty string if there are none.
   */
  event(event: SerfEvent): string {
    let lines = "";
    switch (event.kind) {
      case "member-join":
      case "member-update":
        for (const member of event.members) {
          const address = formatHostPort(member);
          const known = this.#alive.get(member.name);
          // Write a "member-update" event to the snapshot only if it changes the address of a known member.
          if (event.kind === "member-update" && (known === undefined || known === address)) continue;
          this.#alive.set(member.name, address);
          lines += `alive: ${member.name} ${address}\n`;
        }
        break;
      case "member-leave":
      case "member-failed":
        for (const member of event.members) {
          this.#alive.delete(member.name);
          lines += `not-alive: ${member.name}\n`;
        }
        break;
    }
    return this.#count(lines);
  }

  /**
   * Returns the lines to append to the snapshot file for each Lamport clock that has advanced since the last
   * call. Each value in `next` is one more than the last time that the clock has seen.
   */
  clocks(next: SnapshotClocks): string {
    const last = this.#clocks;
    let lines = "";
    if (next.member - 1 > last.member) lines += `clock: ${last.member = next.member - 1}\n`;
    if (next.event - 1 > last.event) lines += `event-clock: ${last.event = next.event - 1}\n`;
    if (next.query - 1 > last.query) lines += `query-clock: ${last.query = next.query - 1}\n`;
    return this.#count(lines);
  }

  /**
   * Records that this node has left the cluster. Returns the line to append to the snapshot file, which
   * stores the membership across restarts.
   */
  leave(): string {
    this.#hasLeft = true;
    return this.#count("leave\n");
  }

  get wantsCompaction(): boolean {
    return this.#bytes > Math.max(COMPACT_MIN_BYTES, this.#alive.size * COMPACT_MEMBER_BYTES);
  }

  /**
   * Returns the new content for a compacted snapshot file, which lists only the current members and clocks.
   */
  compact(): string {
    let text = "";
    for (const [name, address] of this.#alive) text += `alive: ${name} ${address}\n`;
    text +=
      `clock: ${this.#clocks.member}\nevent-clock: ${this.#clocks.event}\nquery-clock: ${this.#clocks.query}\n`;
    // If this node has left the cluster, record that, but keep the list of members. With `rejoinAfterLeave`,
    // the node uses the list to rejoin after a restart.
    if (this.#hasLeft) text += "leave\n";
    this.#bytes = text.length;
    return text;
  }

  #count(lines: string): string {
    this.#bytes += lines.length;
    return lines;
  }
}
