import type { ClientInfo, WorkerContext } from "../context.ts";
import type { Occupant, PoolSlot } from "../io/fair_pool.ts";

/** The slots that the streams of one HTTP/2 connection occupy in the worker's stream pool. */
export class StreamSlots implements Occupant {
  readonly #slots: PoolSlot[] = [];
  #isClosed = false;

  /**
   * `cut` closes the HTTP/2 connection with all of its streams. It is called if one of the streams is evicted
   * from the worker's stream pool, or cannot get a slot in that pool.
   */
  constructor(
    private readonly options: { context: Pick<WorkerContext, "streams" | "counters">; client: ClientInfo },
    private readonly cut: () => void,
  ) {}

  /**
   * Whether these streams count as idle, so that the pool evicts them first when it is full. They do until
   * the first request on the connection has been routed to a workload.
   */
  get isIdle(): boolean {
    return this.#slots[0]?.workload === "";
  }

  /**
   * Makes this HTTP/2 connection occupy exactly `count` slots of the worker's shared limit on streams. New
   * slots count against the client and workload of the latest request.
   */
  resize(count: number): void {
    const { context: { streams }, client } = this.options;
    const poolUser = client.slot ?? { client: client.address, workload: "" };
    while (this.#slots.length > count) this.#slots.pop()!.release();
    if (this.isIdle && poolUser.workload !== "") {
      for (const slot of this.#slots) slot.assign(poolUser.client, poolUser.workload);
    }
    while (this.#slots.length < count && !this.#isClosed) {
      const slot = streams.take(poolUser, this);
      if (slot === undefined) this.evict();
      else if (this.#isClosed) slot.release(); // To make room for the new slot, the pool has evicted and closed this same connection. The slot is no longer needed.
      else this.#slots.push(slot);
    }
  }

  evict(): void {
    if (this.#isClosed) return;
    this.options.context.counters.evicted++;
    this.close();
    this.cut();
  }

  /**
   * Permanently releases the capacity that this HTTP/2 connection holds in the proxy's pool for its streams.
   */
  close(): void {
    this.#isClosed = true;
    this.resize(0);
  }
}
