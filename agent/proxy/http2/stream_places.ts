import type { ClientInfo, WorkerContext } from "../context.ts";
import type { Occupant, Place } from "../io/shares.ts";

/** The slots that the streams of one HTTP/2 connection occupy in the worker's stream pool. */
export class StreamPlaces implements Occupant {
  readonly #places: Place[] = [];
  #isClosed = false;

  /**
   * `cut` closes the connection with all streams. It is called if a stream is evicted or cannot get a slot.
   */
  constructor(
    private readonly options: { context: Pick<WorkerContext, "streams" | "counters">; client: ClientInfo },
    private readonly cut: () => void,
  ) {}

  /**
   * Whether the streams count as idle for eviction. Like the connection itself, they do until a request names
   * a workload.
   */
  get isIdle(): boolean {
    return this.#places[0]?.workload === "";
  }

  /**
   * Acquires or releases pool slots until the connection has `count` slots. New slots are charged to the
   * client and workload of the latest request.
   */
  resize(count: number): void {
    const { context: { streams }, client } = this.options;
    const holder = client.place ?? { client: client.address, workload: "" };
    while (this.#places.length > count) this.#places.pop()!.release();
    if (this.isIdle && holder.workload !== "") {
      for (const place of this.#places) place.assign(holder.client, holder.workload);
    }
    while (this.#places.length < count && !this.#isClosed) {
      const place = streams.take(holder, this);
      if (place === undefined) this.evict();
      else if (this.#isClosed) place.release(); // acquiring the slot has evicted this very connection
      else this.#places.push(place);
    }
  }

  evict(): void {
    if (this.#isClosed) return;
    this.options.context.counters.evicted++;
    this.close();
    this.cut();
  }

  /** Releases all slots permanently. */
  close(): void {
    this.#isClosed = true;
    this.resize(0);
  }
}
