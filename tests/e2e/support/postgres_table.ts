import assert from "node:assert/strict";
import { type LiveAgent } from "./live_agent.ts";
import { until } from "../../support/until.ts";

/** Name of the image of `postgresImage`. */
export const IMAGE = "test/postgres:15";

/** Directory of the database, which the image declares as a volume. */
export const DATA = "/var/lib/postgresql/data";

/** Arguments of `hypercore` that spawn the database. */
export const SPAWN = ["spawn", "--json", "--image-ref", IMAGE, "--mem", "256", "--name", "db"];

/** Digests of the tables of pgbench. */
const DIGESTS = ["accounts", "branches", "tellers"]
  .map((name) => `select md5(sum(hashtextextended(t::text, 0))::text) from pgbench_${name} t`).join("; ");

/** Tables of a database that runs as a workload: those of pgbench, and one whose rows are committed one by one. */
export class Table {
  #rows = 0;
  #digests = "";
  /** Standard error of the latest query. */
  #error = "";

  /**
   * `id` changes when another workload takes over the database. `client` is the workload that runs the client programs; by
   * default that of the database.
   */
  constructor(public agent: LiveAgent, public id: string, readonly client?: string) {}

  async create(): Promise<void> {
    await until(
      "the database accepts connections",
      async () => (await this.#query("select 1")).trim() === "1",
    );
    await this.#run("pgbench", "--initialize", "--quiet");
    await this.#run("psql", "-qc", "create table t (row int)");
    this.#digests = await this.#run("psql", "-qAtc", DIGESTS);
    assert.match(this.#digests, /^([0-9a-f]{32}\n){3}$/);
  }

  /** Commits another row. */
  async insert(): Promise<void> {
    await this.#run("psql", "-qc", `insert into t values (${this.#rows})`);
    this.#rows++;
  }

  /** Commits rows while `work` runs; each is repeated until the database confirms it. */
  async insertDuring<T>(work: Promise<T>): Promise<T> {
    let isDone = false;
    const watched = work.finally(() => isDone = true);
    watched.catch(() => {}); // awaited below
    while (!isDone) {
      const row = this.#rows;
      const sql = `insert into t select ${row} where not exists (select from t where row = ${row}); select 1`;
      await until(
        () => `the database confirms a row: ${this.#error}`,
        async () => (await this.#query(sql)).trim() === "1",
      );
      this.#rows++;
    }
    return await watched;
  }

  /** Waits until the database answers and checks that it has every committed row, and the unchanged tables of pgbench. */
  async isComplete(): Promise<void> {
    let answer = "";
    await until("the database answers again", async () => {
      answer = await this.#query("select string_agg(row::text, ' ' order by row) from t");
      return answer !== "";
    });
    assert.equal(answer.trim(), Array.from({ length: this.#rows }, (_, row) => row).join(" "));
    assert.equal(await this.#run("psql", "-qAtc", DIGESTS), this.#digests);
  }

  async #query(sql: string): Promise<string> {
    const { code, out, err } = await this.agent.cli(["exec", this.client ?? this.id, "psql", "-qAtc", sql]);
    this.#error = err;
    return code === 0 ? out : "";
  }

  /** Runs a client program. Throws if it fails. */
  #run(...args: string[]): Promise<string> {
    return this.agent.ok("exec", this.client ?? this.id, ...args);
  }
}
