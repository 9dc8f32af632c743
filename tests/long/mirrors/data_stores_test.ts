/**
 * Redis and MariaDB share a managed directory, whose node loses its power again and again: a part of `make test-long NAME=mirrors`. As a
 * control, the same project runs on the plain ext4 of a single node. The test prints what each store does, and asserts only what is promised.
 */
import assert from "node:assert/strict";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { isWhole, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { allEnded, BOOT_MS, IMAGE, Machines } from "../../faults/machines.ts";
import { nodeName } from "../../faults/model.ts";
import { debianLayer } from "../../support/debian_layer.ts";
import { DiskNode } from "../../support/disk_node.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { mariadbImage } from "../wordpress/project.ts";

const CUTS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 10);
/** Number of rows that each table gets in a round before the power is cut. */
const ROWS = 200;
const DISK_BYTES = 4 * 2 ** 30;
const MARIADB = "test/mariadb:1";
const COMPOSE = `
services:
  redis:
    image: ${IMAGE}
    command: [redis-server, --dir, /data, --appendonly, "yes"]
    restart: always
    volumes: ["./redis:/data"]
  db:
    image: ${MARIADB}
    command: [start]
    restart: always
    environment: { DB_PASSWORD: example }
    volumes: ["./db:/var/lib/mysql"]
`;
const CLIENT = "mariadb --no-defaults -S /tmp/mariadb.sock -sN wordpress";
const COLUMNS = "(id int auto_increment primary key, body text)";
const INSERTS = ["inno", "isam"].map((table) => `insert into ${table} (body) values (repeat(uuid(), 9));`)
  .join(" ");
/** The first line with which Redis rejects its log. */
const BAD_LOG = /Bad file format reading the append only file/;

/** The project, as one agent reaches it. */
class Project {
  /** The values that the stores had confirmed before the latest power cut. */
  #confirmed = { visits: 0, inno: 0, isam: 0 };

  constructor(readonly dir: string, readonly agent: () => LiveAgent) {}

  async up(flags: string): Promise<void> {
    await Deno.mkdir(this.dir, { recursive: true });
    await Deno.writeTextFile(`${this.dir}/compose.yaml`, COMPOSE);
    const { code, out } = await this.agent().terminal(
      `cd ${this.dir}; hypercore up --yes ${flags} </dev/null`,
    );
    assert.equal(code, 0, out);
    await this.#untilSql(`create table if not exists inno ${COLUMNS} engine=InnoDB`);
    await this.#renewMyIsam();
  }

  /** Starts clients that write until the power is cut. Resolves once all stores have new data. */
  async startLoad(): Promise<void> {
    const before = await this.#read();
    const inBackground = "</dev/null >/dev/null 2>&1 &";
    await this.#sh("redis", `redis-cli -r -1 -i 0.01 incr visits ${inBackground}`);
    await this.#sh("db", `(while echo '${INSERTS} do sleep(0.01);'; do :; done | ${CLIENT}) ${inBackground}`);
    await until("the stores get data", async () => {
      const now = this.#confirmed = await this.#read();
      return now.visits > before.visits + ROWS && now.inno > before.inno + ROWS;
    }, BOOT_MS);
  }

  /** Waits until Redis responds or rejects its log, and reports whether it responds. */
  async redisReturns(): Promise<boolean> {
    const outcome = await until("Redis responds, or rejects its log", async () => {
      if (/^\d+$/m.test((await this.#exec("redis", "redis-cli get visits")).out)) return "responds";
      const { out, err } = await this.agent().cli(["logs", "shop/redis"]);
      return BAD_LOG.test(out + err) ? "rejects" : undefined;
    }, BOOT_MS);
    return outcome === "responds";
  }

  /** Waits until MariaDB responds, and asserts that its InnoDB table is sound and has all confirmed rows. */
  async expectInnoDb(): Promise<void> {
    assert.ok(Number(await this.#untilSql("select count(*) from inno")) >= this.#confirmed.inno);
    assert.match(await this.#untilSql("check table inno"), /status\tOK/);
  }

  /** Asserts that the volume journals by inode. */
  async expectJournalingByInode(): Promise<void> {
    assert.doesNotMatch(await this.#sh("db", "grep /var/lib/mysql /proc/mounts"), /data=journal/);
    assert.match(await this.#sh("redis", "grep ' /data ' /proc/mounts"), /nodelalloc/);
  }

  /** Returns what has become of the MyISAM table, and replaces it by a new one. */
  async inspectMyIsam(): Promise<string> {
    const count = () => this.#sql("select count(*) from isam where length(body) > 0");
    let state = "readable";
    let result = await count();
    if (result.code !== 0) {
      await this.#sql("repair table isam");
      result = await count();
      state = "readable only after REPAIR TABLE";
    }
    await this.#renewMyIsam();
    if (result.code !== 0) return `unreadable: ${result.err.trim().split("\n").at(-1)}`;
    return `${state}, ${result.out.trim()} of at least ${this.#confirmed.isam} rows`;
  }

  /** Gives a Redis that has rejected its log an empty directory and a new container. */
  async resetRedis(): Promise<void> {
    await Deno.remove(`${this.dir}/redis/appendonlydir`, { recursive: true });
    await this.agent().terminal(`cd ${this.dir}; hypercore up --yes --force-recreate redis </dev/null`);
  }

  async #renewMyIsam(): Promise<void> {
    await this.#untilSql(`drop table if exists isam; create table isam ${COLUMNS} engine=MyISAM`);
    await this.#sh("db", "busybox sync -f /var/lib/mysql");
  }

  async #read(): Promise<{ visits: number; inno: number; isam: number }> {
    const counts = await this.#untilSql("select count(*) from inno; select count(*) from isam");
    const [inno, isam] = counts.split("\n").map(Number);
    return { visits: Number(await this.#sh("redis", "redis-cli get visits")), inno, isam };
  }

  async #untilSql(query: string): Promise<string> {
    let last = { code: 1, out: "", err: "" };
    await until(
      () => `"${query}" succeeds: ${last.err}`,
      async () => (last = await this.#sql(query)).code === 0,
      BOOT_MS,
    );
    return last.out;
  }

  #sql(query: string) {
    return this.#exec("db", `${CLIENT} -e '${query}'`);
  }

  #exec(service: string, script: string) {
    return this.agent().cli(["exec", `shop/${service}`, "sh", "-c", script]);
  }

  #sh(service: string, script: string): Promise<string> {
    return this.agent().ok("exec", `shop/${service}`, "sh", "-c", script);
  }
}

/** Waits until all nodes list three copies in sync, and returns the machine that has the primary. */
async function primaryOf(machines: Machines): Promise<number> {
  await isWhole(machines.agents);
  const name = await until("three copies are in sync", async () => {
    const views = (await Promise.all(machines.agents.map(volumesOn))).flat();
    const isInSync = views.length === machines.agents.length &&
      views.every(({ node, problem, copies = [] }) =>
        !problem && node === views[0].node &&
        copies.map(({ state }) => state).join() === "in sync,in sync,in sync"
      );
    return isInSync ? views[0].node : undefined;
  }, BOOT_MS);
  return machines.indexes.find((each) => nodeName(each) === name)!;
}

Deno.test("Redis and InnoDB in one managed directory return after each power cut", async (t) => {
  const logDir = await Deno.makeTempDir({ prefix: "hc-stores-" });
  console.log(`logs in ${logDir}`);
  const layer = await debianLayer({ programs: ["/usr/bin/redis-server", "/usr/bin/redis-cli"] });
  const redis = await busyboxImage({
    compression: "none",
    layers: [layer],
    config: { Env: ["PATH=/usr/bin:/bin"] },
  });
  const mariadb = await mariadbImage();
  await using machines = await Machines.start({
    count: 3,
    image: redis,
    otherImages: { [MARIADB]: mariadb },
    diskBytes: DISK_BYTES,
    // A failback in the middle of a round would end its load.
    flags: ["--failback-after", "24h"],
    logDir,
  });
  await using single = await DiskNode.create({ sizeBytes: DISK_BYTES, logFile: `${logDir}/control.log` });
  await single.powerOn();
  await single.agent.load(redis, IMAGE);
  await single.agent.load(mariadb, MARIADB);
  const mirrored = new Project(`${machines.disk(0).path}/shop`, () => machines.agents[0]);
  const control = new Project(`${single.disk.path}/shop`, () => single.agent);
  await allEnded([mirrored.up("--copies 2"), control.up("")]);
  const flags = await machines.agents[0].terminal(`cd ${mirrored.dir}; lsattr -d redis db/ibdata1`);
  assert.match(flags.out, /^\S*j\S* redis\s+[^j ]+ db\/ibdata1/m);

  const failOver = async () => {
    const primary = await primaryOf(machines);
    await mirrored.startLoad();
    await machines.powerOff([primary]);
    assert.ok(await mirrored.redisReturns(), "Redis rejects its log");
    await mirrored.expectInnoDb();
    await mirrored.expectJournalingByInode();
    console.log(`managed directory: Redis returns; MyISAM is ${await mirrored.inspectMyIsam()}`);
    await machines.powerOn(primary);
  };
  const reboot = async () => {
    await control.startLoad();
    await single.powerCut();
    await single.powerOn();
    const returns = await control.redisReturns();
    await control.expectInnoDb();
    console.log(
      `plain ext4: Redis ${returns ? "returns" : "rejects its log"}; MyISAM is ${await control
        .inspectMyIsam()}`,
    );
    if (!returns) await control.resetRedis();
  };
  for (let cut = 1; cut <= CUTS; cut++) {
    await step(t, `power cut ${cut}`, () => allEnded([failOver(), reboot()]));
  }
});
