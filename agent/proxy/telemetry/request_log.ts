/** Number of failed requests that are kept for each application, and likewise of slow requests. */
export const MAX_KEPT_REQUESTS = 200;
/**
 * Number of entries that a proxy holds until the agent takes them. With the longest texts, they still fit into
 * one message.
 */
export const MAX_PENDING_REQUESTS = 2_000;

/** A failed or slow request. Its texts are printable ASCII. `LoggedRequest` in log.proto describes the fields. */
export interface RequestEntry {
  atMs: number;
  id: string;
  method: string;
  host: string;
  path: string;
  status: number;
  durationMs: number;
  waitedMs: number;
  cause: string;
  kind: "failed" | "slow";
  /** `APPLICATION/SERVICE`, or the id of a workload that was not reached through a service. */
  service: string;
  /** Id of the workload that was tried last; empty if there was none. */
  workloadId: string;
  /** Index of that workload within the service, from 1; otherwise 0. */
  slot: number;
}

/**
 * The newest failed and slow requests. Each application has its own room for each kind, so neither another
 * application's failures nor its own long polls displace its failures. Beyond the total limit, the longest
 * list loses its oldest entry.
 */
export class RequestLog<Entry extends RequestEntry = RequestEntry> {
  readonly #lists = new Map<string, Entry[]>();
  #size = 0;

  constructor(private readonly maxEntries = MAX_PENDING_REQUESTS) {}

  add(entry: Entry): void {
    let key = `${entry.kind} ${ownerOf(entry)}`;
    const own = this.#lists.getOrInsertComputed(key, () => []);
    if (own.push(entry) <= MAX_KEPT_REQUESTS && this.#size < this.maxEntries) return void this.#size++;
    let longest = own;
    for (const [other, list] of own.length > MAX_KEPT_REQUESTS ? [] : this.#lists) {
      if (list.length > longest.length) [key, longest] = [other, list];
    }
    longest.shift();
    if (longest.length === 0) this.#lists.delete(key);
  }

  /** Drops the entries of each application and workload whose first entry is not `isWanted`. */
  retain(isWanted: (entry: Entry) => boolean): void {
    for (const [key, list] of this.#lists) {
      if (!isWanted(list[0]) && this.#lists.delete(key)) this.#size -= list.length;
    }
  }

  /** Returns all entries, oldest first. */
  list(): Entry[] {
    return [...this.#lists.values()].flat().sort((a, b) => a.atMs - b.atMs);
  }

  /** Returns all entries, oldest first, and empties the log. */
  take(): Entry[] {
    const entries = this.list();
    this.retain(() => false);
    return entries;
  }
}

/** Returns the name of the application that an entry belongs to, or else the id of its workload. */
export function ownerOf({ service }: Pick<RequestEntry, "service">): string {
  return service.split("/", 1)[0];
}
