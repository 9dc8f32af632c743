import { setTimeout as delay } from "node:timers/promises";
import { DATA, IMAGE } from "../../e2e/support/postgres_table.ts";
import { DelayRelay } from "../../support/delay_relay.ts";
import { TestLan } from "../../support/lan.ts";
import { postgresImage } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { usedDuring } from "../scale/figures.ts";
import { PATIENCE_MS } from "../scale/systems.ts";
import { Clients } from "./clients.ts";
import { MirroredNodes } from "./mirrored_nodes.ts";

const NODES = 4;
const VOLUMES = ["site_db", "site_files"];
/** The scale of pgbench, and the folders with 1,000 files of 4 KiB, which make 512 MiB together. */
const [SCALE, DIRECTORIES] = [29, 20];
/** Accounts in 16 pages, which are two blocks of a dirty bitmap. */
const ACCOUNTS_APART = 976;
const PEER_PORTS = { first: 7946, last: 7946 };
/** Time in which the nodes come to rest after a change, and for which their idle cost is measured; milliseconds. */
const IDLE_MS = 5_000;
/** Traffic that shows that a catch-up has begun, bytes. */
const BEGUN_BYTES = 4 << 20;

/** What it has cost all nodes to copy data, beyond what they use when idle. */
export interface Transfer {
  mibPerSecond: number;
  cpuSecondsPerGib: number;
}

/** The application `site`: PostgreSQL and a tree of files, on two mirrored volumes. The first node only takes commands and connections. */
export class Site extends MirroredNodes {
  protected readonly volumes = VOLUMES;
  #catchUps = 0;

  /** Starts the agents of a bundle, and fills the volumes with `units` × 512 MiB. */
  static async create(bundle: string, units: number): Promise<Site> {
    await using undo = new AsyncDisposableStack();
    const site = undo.use(new Site(await TestLan.create(NODES + 1), { bundle }));
    await site.growTo(NODES);
    await site.#deploy(units);
    undo.move();
    return site;
  }

  startClients(): Clients {
    return new Clients(this.lan.hosts[NODES], TestLan.address(0));
  }

  /** Changes both volumes, and waits until they have that many copies in sync. */
  async setCopies(count: number, ...flags: string[]): Promise<void> {
    for (const name of VOLUMES) await this.command("volume", "set", name, "--copies", `${count}`, ...flags);
    await this.untilInSync(count);
  }

  /** Measures the return of a mirror that has missed a write to every other block of the accounts. */
  async catchUp(): Promise<Transfer> {
    const [primary, mirror] = await this.untilInSync(2);
    await this.cutOff(mirror);
    await this.untilInSync(1);
    // An update moves its rows to the end of the table, so each needs other ones.
    const rows = `aid % ${ACCOUNTS_APART} = ${this.#catchUps++}`;
    await this.#sh(`psql -c 'update pgbench_accounts set bid = bid where ${rows}' -c checkpoint`);
    const sent = () => this.meters[this.agents.indexOf(primary)].usage().sentBytes, before = sent();
    await this.lan.heal();
    await until("the catch-up begins", () => sent() > before + BEGUN_BYTES, PATIENCE_MS, { isUrgent: true });
    return await this.#transfer(() => this.untilInSync(2));
  }

  /** Measures a third copy of both volumes behind a link with this round-trip time, and removes it again. */
  async newCopy(roundTripMs: number): Promise<Transfer> {
    const nodes = await this.untilInSync(2), client = TestLan.address(this.agents.indexOf(nodes[0]));
    const spare = this.agents.findLast((agent) => !nodes.includes(agent))!;
    await using relays = new AsyncDisposableStack();
    for (const options of [{ client }, { client, ports: PEER_PORTS }]) {
      await relays.use(await DelayRelay.start(spare.host, options)).delay(roundTripMs);
    }
    // A relay gets only new connections.
    await spare.end("SIGTERM");
    await spare.run();
    await this.formed();
    await delay(IDLE_MS);
    const transfer = await this.#transfer(() => this.command("volume", "set", VOLUMES[0], "--copies", "3"));
    await this.setCopies(2);
    return transfer;
  }

  async #deploy(units: number): Promise<void> {
    const [first, ...others] = this.agents, image = await postgresImage();
    await first.end("SIGTERM");
    first.flags = [...first.flags, "--tag", "copies=no"];
    await first.run();
    await this.formed();
    await this.command("node", "cordon", first.name);
    for (const agent of others) await agent.load(image, IMAGE);
    const settings = ["wal_level=minimal", "max_wal_senders=0", "max_wal_size=128MB", "autovacuum=off"];
    const db = {
      image: IMAGE,
      command: settings.flatMap((each) => ["-c", each]),
      restart: "always",
      ports: ["5432:5432"],
      volumes: [`db:${DATA}`, "files:/files"],
      healthcheck: { test: "psql -c select", interval: "5s", start_period: "10m", start_interval: "500ms" },
    };
    const volume = { "x-hypercore": { copies: 2, min_copies: 1, size: `${2 * units}g` } },
      file = `${first.dir}/site.json`;
    await Deno.writeTextFile(
      file,
      JSON.stringify({ services: { db }, volumes: { db: volume, files: volume } }),
    );
    await this.command("deploy", "--file", file, "--project-name", "site");
    await this.#sh(`pgbench --initialize --quiet --scale ${SCALE * units}
      psql -c 'create table probes (id serial)' -c checkpoint
      for i in $(seq ${DIRECTORIES * units}); do
        mkdir /files/$i; for j in $(seq 1000); do printf '%4096s' $i/$j >/files/$i/$j; done
      done
      busybox sync -f /files`);
    await this.untilInSync(2);
  }

  async #transfer(work: () => Promise<unknown>): Promise<Transfer> {
    const { cpuSeconds, sentBytes, seconds } = await usedDuring(this.meters, work);
    await delay(IDLE_MS);
    const idle = await usedDuring(this.meters, () => delay(IDLE_MS));
    return {
      mibPerSecond: sentBytes / 2 ** 20 / seconds,
      cpuSecondsPerGib: (cpuSeconds - idle.cpuSeconds * seconds / idle.seconds) / (sentBytes / 2 ** 30),
    };
  }

  #sh(script: string): Promise<string> {
    return this.command("exec", "site/db", "sh", "-ec", script);
  }
}
