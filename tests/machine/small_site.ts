import assert from "node:assert/strict";
import { sleep, untilAborted } from "../../runtime/lib/async.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { volumesOn } from "../e2e/support/mirrored_volumes.ts";
import { PROGRAMS } from "../support/postgres.ts";
import { type Machine, TIMEOUT_MS } from "./machine.ts";

/** Mount point of the database's mirrored volume. */
export const DATA = "/var/lib/postgresql/data";
/** Names of the small services. */
export const WEB_SERVERS = Array.from({ length: 10 }, (_, index) => `web${index}`);
/** Port at which the machine's proxy serves them. */
export const WEB_PORT = 8080;
const HOG_PORT = 9000;
/** Time after which a command counts as hanging. An emulated machine can write less than 2 MiB a second to a mirror. */
const COMMAND_MS = 3_600_000;
const COMMIT_PAUSE_MS = 250;

/** Waits for a connection, and then allocates without end. */
const HOG = `nc -l -p ${HOG_PORT} -e true; exec awk 'BEGIN { for (;;) kept[n++] = sprintf("%65536s", "") }'`;

const LEAKY = {
  services: {
    hog: {
      image: "busybox:1",
      command: ["sh", "-c", HOG],
      restart: "always",
      ports: [`${HOG_PORT}:${HOG_PORT}`],
      deploy: { placement: { constraints: ["node.hostname == vm"] } },
    },
  },
};

const SHOP = {
  services: {
    db: { image: "postgres:1", mem_limit: "512m", ports: ["5432:5432"], volumes: [`data:${DATA}`] },
  },
  volumes: { data: { "x-hypercore": { copies: 2, min_copies: 1 } } },
};

/** A mirrored PostgreSQL, ten small services and a memory hog on a machine. Commands run on `mirror`, which is not emulated. */
export class SmallSite {
  /** Number of confirmed commits. Each has added its number to the table `commits`. */
  commits = 0;

  constructor(readonly machine: Machine, readonly mirror: LiveAgent) {}

  /** Creates the database on any node, with more data than fits into its shared buffers. */
  async createDatabase(): Promise<void> {
    await this.#deploy("shop", SHOP);
    await this.untilDatabaseAnswers();
    await this.inDatabase("pgbench --initialize --scale 10 --quiet; psql -c 'create table commits (n int)'");
  }

  /** Starts the other services. Parallel starts would time out on the emulated CPU. */
  async startServices(): Promise<void> {
    for (const name of WEB_SERVERS) {
      await this.#place(
        "spawn",
        "busybox:1",
        "--name",
        name,
        "--node",
        "vm",
        "--mem",
        "24",
        "--ports",
        `${WEB_PORT}:8080`,
      );
    }
    await this.#deploy("leaky", LEAKY);
  }

  /** Moves the database to a node, unless it is there, and fills its shared buffers, which a sequential scan would not. */
  async moveDatabase(node: string): Promise<void> {
    if (await this.holder() !== node) await this.#place("move", "shop/db", "--to", node);
    assert.equal(await this.holder(), node);
    await this.untilDatabaseAnswers();
    await this.inDatabase(`psql -c 'set enable_seqscan = off; set enable_bitmapscan = off; set jit = off;
      select sum(abalance) from pgbench_accounts where aid = any(array(select generate_series(1, 1000000, 60)))'`);
  }

  /** Runs a command of `hypercore`, and returns its trimmed output. Throws if it fails. */
  async cli(...args: string[]): Promise<string> {
    const { code, out, err } = await this.mirror.cli(args, { deadlineMs: COMMAND_MS });
    assert.equal(code, 0, `hypercore ${args.join(" ")}: ${err}${out}`);
    return out.trim();
  }

  /** Runs a shell script in the database's container. */
  inDatabase(script: string): Promise<string> {
    return this.cli("exec", "shop/db", "sh", "-ec", script);
  }

  async untilDatabaseAnswers(): Promise<void> {
    const query = ["exec", "shop/db", "psql", "-c", "select"];
    await this.machine.until("the database answers", async () => (await this.mirror.cli(query)).code === 0);
  }

  /** Waits until both copies are in sync, and returns the name of the holder. */
  holder(): Promise<string> {
    return this.machine.until("both copies are in sync", async () => {
      const [{ node, problem, copies = [] }] = await volumesOn(this.mirror);
      return !problem && copies.filter(({ state }) => state === "in sync").length === 2 ? node : undefined;
    });
  }

  /** Lets the hog allocate, and waits until it runs again. Returns it as `ps --json` does. */
  async runHog(): Promise<Record<string, unknown>> {
    const find = async () => (await this.mirror.list()).find(({ name }) => name === "leaky/hog.1");
    const before = await find();
    await this.machine.curl(HOG_PORT);
    return await this.machine.until("the hog was restarted", async () => {
      const hog = await find();
      return hog?.status === "running" && hog.restarts !== before?.restarts ? hog : undefined;
    });
  }

  /** Commits on one connection during `action`, and prints the longest wait. Throws if a commit fails. */
  async commitDuring(action: () => Promise<unknown>): Promise<void> {
    const args = ["-h", this.machine.address, "-U", "postgres", "-v", "ON_ERROR_STOP=1"];
    await using psql = this.machine.spawn(`${PROGRAMS}/psql`, args, { stdin: "piped", stdout: "piped" });
    const input = psql.stdin.getWriter();
    const output = psql.stdout.pipeThrough(new TextDecoderStream()).getReader();
    let isOver = false;
    let longestMs = 0;
    const keepCommitting = async () => {
      for (; !isOver; await sleep(COMMIT_PAUSE_MS)) {
        const beganMs = performance.now();
        await input.write(new TextEncoder().encode(`insert into commits values (${this.commits + 1});\n`));
        const { value } = await untilAborted(output.read(), AbortSignal.timeout(TIMEOUT_MS));
        assert.equal(value, "INSERT 0 1\n");
        this.commits++;
        longestMs = Math.max(longestMs, performance.now() - beganMs);
      }
    };
    await Promise.all([keepCommitting(), action().finally(() => isOver = true)]);
    await input.close();
    await output.cancel();
    console.log(`${this.commits} commits so far; the slowest of this step took ${Math.round(longestMs)} ms`);
  }

  async #deploy(name: string, compose: object): Promise<void> {
    const file = `${this.mirror.dir}/${name}.yaml`;
    await Deno.writeTextFile(file, JSON.stringify(compose));
    await this.#place("deploy", "--yes", "-p", name, "-f", file);
  }

  /** Runs a command that places a workload. Repeats it while the emulated node is too slow for an offer, or for the lease of a move. */
  async #place(...args: string[]): Promise<void> {
    await this.machine.until(
      "the machine takes the workload",
      () =>
        this.cli(...args).then(() => true, (error) => {
          if (
            !/vm: .*(did not respond|has not responded|connection timed out)/.test(error.message)
          ) throw error;
        }),
    );
  }
}
