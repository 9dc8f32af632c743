import { existsSync, readdirSync } from "node:fs";
import { allDone } from "../../../runtime/lib/async.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE } from "../../e2e/support/postgres_table.ts";
import { DelayRelay } from "../../support/delay_relay.ts";
import type { TestImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { type PathName, storageDaemonDir } from "../../support/storage_daemon.ts";

/**
 * Where a database has its files: in a directory, in one with a synchronous standby, or on two copies on a data path.
 * Those can belong to an earlier build, to a volume that journals its data because it is shared, or to one with the default spare.
 */
export type PlaceKind = "directory" | "standby" | PathName | `${PathName}-${"before" | "shared" | "spare"}`;

const PORT = 5432;
const SCRIPT_TIMEOUT_MS = 600_000;
/** No background work may fall into the turn of another place. */
export const SETTINGS = ["-c", "autovacuum=off", "-c", "checkpoint_timeout=1d"];
/** The database, and an idle service that can write to the same volume. That volume journals its data. */
const SHARED = `
x-service: &service
  image: ${IMAGE}
  volumes: ["pg:${DATA}"]
  deploy: { placement: { constraints: [node.hostname == n1] } }
services:
  db: { <<: *service, command: ${JSON.stringify(SETTINGS)}, cpus: 2, mem_limit: 1g }
  idle: { <<: *service, entrypoint: [sh, -c, "trap exit INT; sleep 1000000 & wait"] }
volumes:
  pg: { name: pg, x-hypercore: { copies: 2, min_copies: 1, size: 3g } }
`;

/** A directory in a running container. */
export class ContainerFiles {
  readonly isMirrored: boolean;
  readonly #agent: LiveAgent;
  readonly #id: string;
  readonly #dir: string;

  constructor(agent: LiveAgent, { id, dir, isMirrored }: { id: string; dir: string; isMirrored: boolean }) {
    this.isMirrored = isMirrored;
    this.#agent = agent;
    this.#id = id;
    this.#dir = dir;
  }

  /** Runs a script in the container and directory, and returns its output. Throws if it fails. */
  async sh(script: string): Promise<string> {
    const args = ["exec", this.#id, "sh", "-ec", `cd ${this.#dir}; ${script}`];
    const { code, out, err } = await this.#agent.cli(args, { deadlineMs: SCRIPT_TIMEOUT_MS });
    if (code !== 0) throw new Error(`Cannot run "${script}" in "${this.#id}": ${err}`);
    return out;
  }

  /** Opens a file in the directory. The container creates it, because the machine's root has no id there. */
  async open(name: string): Promise<Deno.FsFile> {
    if (!existsSync(this.pathOf(name))) await this.sh(`touch ${name}`);
    return await Deno.open(this.pathOf(name), { read: true, write: true });
  }

  pathOf(name: string): string {
    return `/proc/${this.#agent.workloadPids(this.#id)[0]}/root${this.#dir}/${name}`;
  }
}

/** PostgreSQL on the first node of a cluster of its own. The second node has its mirror or standby, behind a relay. A third votes, or has the spare behind another relay. */
export class MeasuredStorage implements AsyncDisposable {
  readonly #cluster: LiveCluster;
  readonly #relays: DelayRelay[] = [];
  #id = "";

  private constructor(readonly kind: PlaceKind, cluster: LiveCluster) {
    this.#cluster = cluster;
  }

  /** Starts the agents of a bundle, and a database with the tables of pgbench. `image` must have pg_basebackup. */
  static async start(
    kind: PlaceKind,
    { bundle, image }: { bundle: string; image: TestImage },
  ): Promise<MeasuredStorage> {
    await using undo = new AsyncDisposableStack();
    const qemuDir = await storageDaemonDir(kind.startsWith("one-trip") ? "one-trip" : "two-trip");
    const cluster = await LiveCluster.start(kind === "directory" ? 1 : kind === "standby" ? 2 : 3, {
      flagsOf: (index) => index === 2 && !kind.endsWith("-spare") ? ["--tag", "copies=no"] : [],
      bundle,
      qemuDirOf: () => qemuDir,
    });
    const place = undo.use(new MeasuredStorage(kind, cluster));
    for (const agent of cluster.agents.slice(0, 2)) await agent.load(image, IMAGE);
    await place.#startDatabase();
    if (kind === "standby") await place.#startStandby();
    await place.untilInSync();
    await touchPages(place.files);
    undo.move();
    return place;
  }

  get isMirrored(): boolean {
    return this.kind !== "directory" && this.kind !== "standby";
  }

  /** The database's directory. */
  get files(): ContainerFiles {
    return new ContainerFiles(this.#first, { id: this.#id, dir: DATA, isMirrored: this.isMirrored });
  }

  /** Drops a synced file from the page cache, in all layers. */
  async uncache(name: string): Promise<void> {
    const { dataDir, stateDir, host } = this.#first;
    const layers = this.isMirrored ? `${stateDir}/mirrors/*/device ${dataDir}/volumes/.mirrors/*` : "";
    await host.run(
      "sh",
      "-ec",
      `for f in ${this.files.pathOf(name)} ${layers}; do dd if=$f iflag=nocache count=0; done`,
    );
  }

  /** Sets the round-trip time to the other copies. Zero removes the relays, and their cost, for good. */
  async delay(roundTripMs: number): Promise<void> {
    if (roundTripMs > 0) return void await allDone(this.#relays.map((relay) => relay.delay(roundTripMs)));
    await this.#removeRelays();
    // This commit waits for the new connection.
    await this.files.sh("psql -c 'create table t (); drop table t'");
  }

  /** Limits what the first node sends to a rate of tc(8). */
  async limit(rate: string): Promise<void> {
    await this.#first.host.run(
      "tc",
      ...`qdisc replace dev lan0 root tbf rate ${rate} burst 256k latency 20ms`.split(" "),
    );
  }

  /** Waits until commits need the second node. Throws if the volume has another data path than its kind. */
  async untilInSync(): Promise<void> {
    if (this.kind === "standby") {
      const query = "psql -Atc 'select sync_state from pg_stat_replication'";
      await this.#cluster.until(
        "the standby is synchronous",
        async () => /^sync$/m.test(await this.files.sh(query)),
      );
    }
    if (!this.isMirrored) return;
    await untilInSync(this.#cluster, { name: "pg", count: this.#copies });
    const [{ dataPath, dataPathReason }] = JSON.parse(await this.#first.ok("volume", "list", "--json"));
    if (!this.kind.startsWith(dataPath)) {
      throw new Error(`Cannot measure the path "${this.kind}": ${dataPathReason}`);
    }
  }

  /** Returns a text that changes when a mirror is dropped, even if it has returned. */
  backEnds(): string {
    return this.isMirrored ? backEndsOf(this.#first) : "";
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _cluster = this.#cluster;
    // The cluster ends its second node first, for which the volume would wait.
    if (this.#id !== "") {
      await this.#first.cli(["stop", this.#isShared ? "shared" : this.#id, "--grace", "0"]);
    }
    await this.#removeRelays();
  }

  get #isShared(): boolean {
    return this.kind.endsWith("-shared");
  }

  get #copies(): number {
    return this.kind.endsWith("-spare") ? 3 : 2;
  }

  get #first() {
    return this.#cluster.agents[0];
  }

  async #removeRelays(): Promise<void> {
    await allDone(this.#relays.splice(0).map((relay) => relay[Symbol.asyncDispose]()));
  }

  async #startDatabase(): Promise<void> {
    const { agents } = this.#cluster;
    for (const { host } of this.isMirrored ? agents.slice(1, this.#copies) : []) {
      this.#relays.push(await DelayRelay.start(host, { client: TestLan.address(0) }));
    }
    const copies = this.#copies === 3 ? "copies=2" : "copies=2,min_copies=1";
    const volume = `pg:${DATA}${this.isMirrored ? `:${copies},size=3g` : ""}`;
    this.#id = this.#isShared
      ? await this.#deployShared()
      : await this.#spawn("n1", ["--volume", volume, "--publish", `${PORT}:${PORT}`, "--", ...SETTINGS]);
    await prepareTables(this.files, this.#cluster);
    if (this.#isShared) await this.files.sh(`grep -q ' ${DATA} .*data=journal' /proc/mounts`);
  }

  /** Returns the id of the database's workload. */
  async #deployShared(): Promise<string> {
    const file = `${this.#first.dir}/compose.yaml`;
    await Deno.writeTextFile(file, SHARED);
    await this.#first.ok("deploy", "--yes", "-p", "shared", "-f", file);
    return (await listOn(this.#first)).find(({ name }) => name === "shared/db.1")!.id;
  }

  async #startStandby(): Promise<void> {
    const ports = { first: PORT, last: PORT };
    this.#relays.push(await DelayRelay.start(this.#first.host, { client: TestLan.address(1), ports }));
    await this.files.sh(`echo 'host replication all all trust' >>pg_hba.conf
      psql -c "alter system set synchronous_standby_names = walreceiver" -c 'select pg_reload_conf()'`);
    const script = `pg_basebackup -h ${TestLan.address(0)} -D ${DATA} --write-recovery-conf --checkpoint fast
      chown -R postgres:postgres ${DATA}; exec start-postgres ${SETTINGS.join(" ")}`;
    await this.#spawn("n2", ["--volume", `standby:${DATA}`, "--entrypoint", "sh", "--", "-ec", script]);
  }

  #spawn(node: string, args: string[]): Promise<string> {
    return this.#first.spawn("--image-ref", IMAGE, "--cpu", "2", "--mem", "1g", "--node", node, ...args);
  }
}

/** Waits until a database answers, and creates the tables of pgbench. */
export async function prepareTables(database: ContainerFiles, cluster: LiveCluster): Promise<void> {
  await cluster.until(
    "the database answers",
    () => database.sh("psql -c select").then(() => true, () => false),
  );
  await database.sh("pgbench --initialize --quiet --scale 2");
}

/** Changes each page once. The first change of a page logs all of it, which would dominate a short run. */
export async function touchPages(database: ContainerFiles): Promise<void> {
  await database.sh(`psql -c checkpoint -c 'update pgbench_accounts set abalance = 1 where aid % 30 = 0'`);
}

/** Returns a text that changes when a volume of this primary drops a mirror, even if the mirror has returned. */
export function backEndsOf({ stateDir }: LiveAgent): string {
  const dir = `${stateDir}/mirrors`;
  return readdirSync(dir).map((id) => `${dir}/${id}/current.json`).filter((path) => existsSync(path))
    .map((path) => Deno.readTextFileSync(path)).join();
}
