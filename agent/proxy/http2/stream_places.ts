import type { ClientInfo, WorkerContext } from "../context.ts";
import type { Occupant, Place } from "../io/shares.ts";

/** The places that the streams of one HTTP/2 connection have in the pool of a worker's streams. */
export class StreamPlaces implements Occupant {
  readonly #places: Place[] = [];
  #isClosed = false;

  /** `cut` ends the connection with all its streams. It is called if one of them is evicted or gets no place. */
  constructor(
    private readonly options: { context: Pick<WorkerContext, "streams" | "counters">; client: ClientInfo },
    private readonly cut: () => void,
  ) {}

  /** Like the connection itself, its streams count as idle until a request names a workload. */
  get isIdle(): boolean {
    return this.#places[0]?.workload === "";
  }

  /** Takes or frees places, so that there are `count`. New ones count for the client and workload of the latest request. */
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
      else if (this.#isClosed) place.release(); // it has evicted this connection
      else this.#places.push(place);
    }
  }

  evict(): void {
    if (this.#isClosed) return;
    this.options.context.counters.evicted++;
    this.close();
    this.cut();
  }

  /** Frees all places for good. */
  close(): void {
    this.#isClosed = true;
    this.resize(0);
  }
}
