import type { SimAgent } from "./cluster_agent.ts";
import type { ClusterWorld } from "./cluster_world.ts";

/** A record as members exchange it; without a value it is a tombstone. */
export interface SimRecord {
  value: unknown;
  counter: number;
  writer: string;
  atMs: number;
}

/** Maximum interval of the comparisons with another member, milliseconds. */
const COMPARE_MS = 10_000;
const CALL_MS = 5_000;
/** Fraction of records that gossip does not deliver. */
const LOSS = 0.2;

/** A node's records, with the rules of `agent/cluster/records/`: the highest counter wins, then the highest writer. They survive restarts. */
export class SimRecords {
  readonly records = new Map<string, SimRecord>();
  /** Called after each change with the record's key. */
  onChange: (key: string) => void = () => {};
  readonly #world: ClusterWorld;
  readonly #agent: SimAgent;
  readonly #of: (agent: SimAgent) => SimRecords;
  #counter = 0;

  constructor(world: ClusterWorld, agent: SimAgent, of: (agent: SimAgent) => SimRecords) {
    this.#world = world;
    this.#agent = agent;
    this.#of = of;
    this.#compare();
  }

  get<T>(key: string): T | undefined {
    return this.records.get(key)?.value as T | undefined;
  }

  /** Writes a record, or removes it without a value, and sends it to the members that can be reached. */
  put(key: string, value: unknown): void {
    const record = { value, counter: this.#counter + 1, writer: this.#agent.id, atMs: this.#agent.wallMs };
    this.#take(key, record);
    for (const other of this.#world.up) {
      if (other === this.#agent || this.#world.random.float() < LOSS) continue;
      this.#agent.call<true>(other.id, CALL_MS, (to, reply) => {
        this.#of(to).#take(key, record);
        reply(true);
      }, () => {});
    }
  }

  /** Takes the newer records of another member. */
  catchUp(other: SimRecords): void {
    for (const [key, record] of other.records) this.#take(key, record);
  }

  /** Exchanges all records with a random member from time to time. */
  #compare(): void {
    const world = this.#world;
    world.after(COMPARE_MS * (0.5 + world.random.float() / 2), () => {
      this.#compare();
      const others = world.agents.filter((agent) => agent !== this.#agent);
      if (!this.#agent.node.up) return;
      this.#agent.call<[string, SimRecord][]>(world.pick(others).id, CALL_MS, (to, reply) => {
        this.#of(to).catchUp(this);
        reply([...this.#of(to).records]);
      }, (answer) => {
        if (!(answer instanceof Error)) { for (const [key, record] of answer) this.#take(key, record); }
      });
    });
  }

  #take(key: string, record: SimRecord): void {
    const known = this.records.get(key);
    this.#counter = Math.max(this.#counter, record.counter);
    if (known !== undefined) {
      if (known.counter > record.counter) return;
      if (known.counter === record.counter && known.writer >= record.writer) return;
    }
    this.records.set(key, record);
    this.onChange(key);
  }
}
