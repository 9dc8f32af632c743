/**
 * Backs up PostgreSQL under pgbench, and checks the restored databases. Each data path gets HYPERCORE_ROUNDS backups, in turn on another
 * node and offsite. All but the first of each kind are incremental.
 *
 * @module
 */
import assert from "node:assert/strict";
import { allDone } from "../../../runtime/lib/async.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE } from "../../e2e/support/postgres_table.ts";
import { postgresImage } from "../../support/postgres.ts";
import { storageDaemonDir } from "../../support/storage_daemon.ts";
import { until } from "../../support/until.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 4);
/** Number of backups of the live files of which one must be inconsistent. Any single one can be lucky. */
const CONTROL_ATTEMPTS = 10;
const COMMAND_TIMEOUT_MS = 600_000;

/** Runs pgbench until /tmp/enough exists. Without the frequent checkpoints, the log would repair any copy of so small a database. */
const LOAD = `echo checkpoint >/tmp/checkpoint.sql
pgbench --no-vacuum --client 2 --rate 40 --time 3600 --builtin tpcb-like@5 --file /tmp/checkpoint.sql@1 &
until [ -e /tmp/enough ]; do sleep 0.2; done
rm /tmp/enough; kill $!`;

/** Starts a restored database, and prints its number of transactions, or why it is inconsistent. */
const CHECK = `test -s ${DATA}/PG_VERSION; rm ${DATA}/postmaster.pid
inconsistent() { echo "inconsistent: $*"; exit 0; }
start-postgres -c fsync=off >/tmp/log 2>&1 &
until psql -c select >/dev/null 2>&1; do kill -0 $! || inconsistent "$(tail -n 5 /tmp/log)"; sleep 0.2; done
pg_amcheck --install-missing --heapallindexed --parent-check >/tmp/amcheck 2>&1 || inconsistent "$(head -n 5 /tmp/amcheck)"
sums=$(psql -Atc 'select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
  union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history' 2>&1) || inconsistent "$sums"
[ "$(echo "$sums" | wc -l)" = 1 ] || inconsistent "the balances differ: $sums"
psql -Atc 'select count(*) from pgbench_history'`;

/**
 * Writes the directory $1 to the archive $2, at 15 MB/s: at full speed, so small a database is read between two checkpoints. Exit code 1
 * means that files have changed.
 */
const READ_LIVE =
  `tar -C "$1" -cf "$2" --sort=name --checkpoint=1500 --checkpoint-action=sleep=1 . || [ $? = 1 ]`;

for (const path of ["one-trip", "two-trip"] as const) {
  Deno.test(`backups of a busy database on the ${path} path are consistent`, async (t) => {
    const qemuDir = await storageDaemonDir(path);
    await using cluster = await LiveCluster.start(3, { qemuDirOf: () => qemuDir, isUrgent: true });
    await using database = await Database.start(cluster);
    const [agent] = cluster.agents;
    assert.equal(JSON.parse(await ok(agent, "volume", "list", "--json"))[0].dataPath, path);
    await Deno.mkdir(`${agent.dir}/target`);
    await ok(agent, "backup", "offsite", "set", `${agent.dir}/target`);

    for (let round = 1; round <= ROUNDS; round++) {
      const [group, operands] = round % 2 === 1 ? [["volume"], ["pg"]] : [["backup", "offsite"], []];
      await t.step(`${round}: ${group.at(-1)} backup`, async () => {
        const confirmed = await database.underLoad(() => ok(agent, ...group, "backup", ...operands));
        await ok(agent, ...group, "restore", "pg", "--as", `round-${round}`);
        const found = await checkAndRemove(agent, `round-${round}`);
        assert(
          Number(found) >= confirmed,
          `${confirmed} transactions came before the backup, which has: ${found}`,
        );
      });
    }

    await t.step("control: a backup of the live files is consistent only without load", async () => {
      const archive = `${agent.dir}/live.tar`;
      const args = [`${agent.dataDir}/volumes/pg/data`, archive];
      const readLive = async () => {
        const { code, stderr } = await agent.host.runCommand({
          program: "sh",
          args: ["-ec", READ_LIVE, "sh", ...args],
          timeoutMs: COMMAND_TIMEOUT_MS,
        });
        assert.equal(code, 0, stderr);
      };
      const check = async (volume: string) => {
        const options = { stdin: await Deno.readFile(archive), deadlineMs: COMMAND_TIMEOUT_MS };
        const { code, err } = await agent.cli(["volume", "import", volume], options);
        assert.equal(code, 0, err);
        return await checkAndRemove(agent, volume);
      };
      await database.sh("psql -c checkpoint");
      await readLive();
      assert.match(await check("idle"), /^\d+$/);
      for (let attempt = 1; attempt <= CONTROL_ATTEMPTS; attempt++) {
        await database.underLoad(readLive);
        const found = await check(`live-${attempt}`);
        if (found.startsWith("inconsistent")) return console.log(`attempt ${attempt} is ${found}`);
      }
      assert.fail("the checks accept backups of the live files, so they prove nothing");
    });
  });
}

/** PostgreSQL with the tables of pgbench on the first node, in the mirrored volume `pg`. */
class Database implements AsyncDisposable {
  private constructor(readonly agent: LiveAgent, readonly id: string) {}

  static async start(cluster: LiveCluster): Promise<Database> {
    const [agent] = cluster.agents;
    await agent.load(await postgresImage(["pg_amcheck"]), IMAGE);
    await using undo = new AsyncDisposableStack();
    const id = await spawn(agent, "--volume", `pg:${DATA}:copies=2,size=1g`, "--", "-c", "min_wal_size=32MB");
    const database = undo.use(new Database(agent, id));
    await database.sh("until psql -c select; do sleep 0.5; done; pgbench --initialize --quiet");
    await untilInSync(cluster, { name: "pg", count: 3 });
    undo.move();
    return database;
  }

  sh(script: string): Promise<string> {
    return ok(this.agent, "exec", this.id, "sh", "-ec", script);
  }

  /** Runs `work` under pgbench. Returns the number of transactions that were confirmed before it began. */
  async underLoad(work: () => Promise<unknown>): Promise<number> {
    const before = await this.#count();
    const beside = async () => {
      const confirmed = await this.#untilMoreThan(before);
      await work();
      await this.#untilMoreThan(await this.#count());
      return confirmed;
    };
    const [confirmed] = await allDone([beside().finally(() => this.sh("touch /tmp/enough")), this.sh(LOAD)]);
    return confirmed;
  }

  /** Stops the database before the cluster ends the node of its mirror, for which the volume would wait. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.agent.cli(["stop", this.id, "--grace", "0"]);
  }

  async #count(): Promise<number> {
    return Number(await this.sh("psql -Atc 'select count(*) from pgbench_history'"));
  }

  async #untilMoreThan(before: number): Promise<number> {
    let count = before;
    await until("pgbench commits", async () => (count = await this.#count()) > before);
    return count;
  }
}

/** Returns the output of {@linkcode CHECK} for the database in a volume, and removes that volume. */
async function checkAndRemove(agent: LiveAgent, volume: string): Promise<string> {
  const id = await spawn(agent, "--volume", `${volume}:${DATA}`, "--entrypoint", "sleep", "--", "3600");
  try {
    return (await ok(agent, "exec", id, "sh", "-ec", CHECK)).trim();
  } finally {
    await ok(agent, "stop", id, "--grace", "0");
    await ok(agent, "volume", "remove", volume);
  }
}

function spawn(agent: LiveAgent, ...args: string[]): Promise<string> {
  return agent.spawn("--image-ref", IMAGE, "--mem", "512", "--node", agent.name, ...args);
}

async function ok(agent: LiveAgent, ...args: string[]): Promise<string> {
  const { code, out, err } = await agent.cli(args, { deadlineMs: COMMAND_TIMEOUT_MS });
  assert.equal(code, 0, `hypercore ${args.join(" ")}\n${out}${err}`);
  return out;
}
