import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import type { TestHost } from "../../support/host.ts";
import { PROGRAMS } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { PATIENCE_MS } from "../scale/systems.ts";

const TRANSACTIONS_PER_SECOND = 100;
const COMMIT =
  "insert into probes default values returning id, extract(epoch from pg_postmaster_start_time())";
/** Both clients connect again after an error. They end with the script's input. */
const SCRIPT = `
  while :; do pgbench -n -c 4 -R ${TRANSACTIONS_PER_SECOND} -T 86400 "$SERVER" >/dev/null; sleep 0.5; done &
  while :; do printf '%s' '${COMMIT} \\watch 0.02' | psql -qAt -v ON_ERROR_STOP=1 "$SERVER"; sleep 0.1; done &
  read -r _; kill 0`;

/** The longest time between two commits, seconds. */
export interface Wait {
  whole: number;
  /** Until the start of PostgreSQL's process, which leaves out its recovery; negative if it has not restarted. */
  untilStart: number;
}

/** pgbench at a steady rate, and a client that commits a row to the table `probes` every 20 ms. */
export class Clients implements AsyncDisposable {
  /** The ids of the rows whose commits were confirmed. */
  readonly confirmedIds: number[] = [];
  readonly #process: Deno.ChildProcess;
  #lastMs = 0;
  #longest: Wait = { whole: 0, untilStart: 0 };

  constructor(host: TestHost, address: string) {
    const env = {
      PATH: `${PROGRAMS}:/usr/bin:/bin`,
      // Without the timeouts, a connection to a dead machine would stay open.
      SERVER:
        `host=${address} user=postgres connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1`,
    };
    const streams = { stdin: "piped", stdout: "piped", stderr: "null" } as const;
    this.#process = host.spawn("setsid", ["sh", "-c", SCRIPT], { env, ...streams });
    createInterface(Readable.from(this.#process.stdout)).on("line", (line) => this.#note(line));
  }

  /** Returns the longest wait from the last commit before `work` to the first one after it. */
  async waitDuring(work: () => Promise<unknown>): Promise<Wait> {
    await this.#nextCommit();
    this.#longest = { whole: 0, untilStart: 0 };
    await work();
    await this.#nextCommit();
    return this.#longest;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process.stdin.close();
    await this.#process.status;
  }

  #note(line: string): void {
    const [id, startSeconds] = line.split("|").map(Number);
    if (!(startSeconds > 0)) return;
    this.confirmedIds.push(id);
    const whole = (Date.now() - this.#lastMs) / 1_000;
    if (whole > this.#longest.whole) {
      this.#longest = { whole, untilStart: startSeconds - this.#lastMs / 1_000 };
    }
    this.#lastMs = Date.now();
  }

  async #nextCommit(): Promise<void> {
    const sinceMs = Date.now();
    await until("the database commits", () => this.#lastMs > sinceMs, PATIENCE_MS);
  }
}
