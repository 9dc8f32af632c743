import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { PROGRAMS } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { checkHistory, type Write } from "../history.ts";

/** The clients of each node. One soon finds a new database, and one waits for whatever a former one still confirms. */
const HABITS = [
  { pauseMs: 200, retryMs: 700, timeoutMs: 3_000 },
  { pauseMs: 400, retryMs: 4_000, timeoutMs: 60_000 },
];
const PSQL = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"];

/** Clients of PostgreSQL on a host that reaches all nodes, also those that are cut off. They record each confirmed commit. */
export class Clients implements AsyncDisposable {
  /** In the order of their confirmation. */
  readonly commits: Write[] = [];
  readonly #host: TestHost;
  readonly #pauseFactor: number;
  readonly #closing = new AbortController();
  #running: Promise<void>[] = [];
  #count = 0;
  #failure = "";

  /** `pauseFactor` stretches the pauses between commits. */
  constructor(host: TestHost, { pauseFactor = 1 } = {}) {
    this.#pauseFactor = pauseFactor;
    this.#host = host;
  }

  /** Creates the tables, and begins to write through the published port of each of these nodes. */
  async start(nodes: readonly number[]): Promise<void> {
    await this.query(
      0,
      "create table commits (value int primary key, filler text); create extension amcheck",
    );
    this.#running = nodes.flatMap((node) => HABITS.map((habit) => this.#keepWriting(node, habit)));
  }

  /** Waits for a commit that begins after the call. */
  nextCommit(): Promise<Write> {
    const sent = this.#count, known = this.commits.length;
    return until(
      () => `a commit is confirmed; the last failure was: ${this.#failure}`,
      () => this.commits.slice(known).find(({ value }) => value > sent),
    );
  }

  /** Returns the longest time between two confirmations that ended after `sinceMs`, milliseconds. */
  longestWaitMs(sinceMs: number): number {
    const first = this.commits.findLastIndex(({ receivedMs }) => receivedMs < sinceMs);
    const times = this.commits.slice(first).map(({ receivedMs }) => receivedMs);
    return Math.max(0, ...times.slice(1).map((atMs, before) => atMs - times[before]));
  }

  /** Asserts that no two databases have confirmed at once, that none of the commits is missing, and that `pg_amcheck` finds nothing. */
  async check(node: number): Promise<void> {
    const writes = [...this.commits];
    assert.deepEqual(checkHistory({ writes, announcements: [], restores: [], removals: [] }), []);
    const stored = new Set((await this.query(node, "select value from commits")).split("\n").map(Number));
    assert.deepEqual(writes.filter(({ value }) => !stored.has(value)), []);
    await this.#host.run(`${PROGRAMS}/pg_amcheck`, "--heapallindexed", connection(node, 60));
  }

  /** Repeats statements until they succeed, and returns their output. */
  async query(node: number, sql: string): Promise<string> {
    const request = {
      program: `${PROGRAMS}/psql`,
      args: [...PSQL, "-c", sql, connection(node, 5)],
      timeoutMs: 60_000,
    };
    let last = { code: 1, stdout: "", stderr: "" };
    await until(
      () => `${sql}: ${last.stderr}`,
      async () => (last = await this.#host.runCommand(request)).code === 0,
    );
    return last.stdout;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await Promise.all(this.#running);
  }

  async #keepWriting(node: number, habit: typeof HABITS[number]): Promise<void> {
    while (!this.#closing.signal.aborted) {
      await this.#session(node, habit).catch((error) => this.#failure = reasonOf(error));
      await setTimeout(2 * Math.random() * habit.retryMs);
    }
  }

  /** Commits over one connection, until that fails. */
  async #session(node: number, { pauseMs, timeoutMs }: typeof HABITS[number]): Promise<never> {
    const args = ["-c", 'exec "$0" "$@" 2>&1', `${PROGRAMS}/psql`, ...PSQL, connection(node, 2)];
    await using psql = this.#host.spawn("sh", args, { stdin: "piped", stdout: "piped" });
    const [input, output] = [psql.stdin.getWriter(), psql.stdout.getReader()];
    try {
      for (;; await setTimeout(2 * Math.random() * pauseMs * this.#pauseFactor)) {
        using scope = new AbortScope([this.#closing.signal], { timeoutMs });
        const [value, sentMs] = [++this.#count, Date.now()];
        await input.write(new TextEncoder().encode(insertion(value)));
        const answer = new TextDecoder().decode((await untilAborted(output.read(), scope.signal)).value);
        const [, atMs, process] = /^committed ([\d.]+) (.+)\n/.exec(answer) ?? [];
        if (process === undefined) throw new Error(answer);
        this.commits.push({
          value,
          sentMs,
          receivedMs: Date.now(),
          process,
          uptimeMs: Number(atMs),
          length: value,
        });
      }
    } finally {
      // Either pipe may be broken.
      await Promise.allSettled([input.abort(), output.cancel()]);
    }
  }
}

function connection(node: number, timeoutSeconds: number): string {
  return `host=${
    TestLan.address(node)
  } user=postgres dbname=postgres sslmode=disable gssencmode=disable connect_timeout=${timeoutSeconds}`;
}

/** Returns input for psql, which prints a line only after the commit has succeeded. */
function insertion(value: number): string {
  return `insert into commits values (${value}, repeat('x', 200))
    returning 1000 * extract(epoch from clock_timestamp()) as at, pg_postmaster_start_time() as process \\gset
    \\echo committed :at :process\n`;
}
