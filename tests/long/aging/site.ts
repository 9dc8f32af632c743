import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import type { Payload } from "../../../agent/operations/alerts/webhook.ts";
import type { WorkloadJson } from "../../../cli/output/json.ts";
import { diskLevelOf } from "../../../runtime/kernel/disk_level.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { TestDisk } from "../../support/disk.ts";
import { type FaultRegistry, startFaultRegistry } from "../../support/fault_registry.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { inNetwork } from "../../support/local_request.ts";
import { Pebble } from "../../support/pebble.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DAY_MS, FakedClock } from "../../support/faked_clock.ts";

export const DOMAIN = "shop.test";
export const VOLUME = "shop_data";
export const DISK_BYTES = 512 << 20;
const NODES = [0, 1, 2];
/** Address of the host with the authority, the registry, the webhook and the visitor. */
const OUTSIDE = TestLan.address(NODES.length);
const REGISTRY_PORT = 5000;
/** Longest jump of the clock, and the interval of backups. After a jump of two intervals, they would rightly be reported as late. */
const MAX_JUMP_DAYS = 7;
const BACKUP_HOURS = 24 * MAX_JUMP_DAYS - 1;

export type Alert = Payload["alerts"][number];

interface Parts {
  clock: FakedClock;
  cluster: LiveCluster;
  pebble: Pebble;
  registry: FaultRegistry;
  owned: AsyncDisposableStack;
}

/**
 * A shop on three real nodes with small disks and a common faked clock. It has a web server on each node, a domain with HTTPS, a mirrored
 * volume with backups, a nightly job and a webhook.
 */
export class Site implements AsyncDisposable {
  readonly clock: FakedClock;
  readonly cluster: LiveCluster;
  /** The agent to which the operator talks. */
  readonly agent: LiveAgent;
  /** Content of a file of the volume that never changes. */
  readonly photo = randomBytes(2 << 20);
  /** Reference of an image with BusyBox and the photo. */
  readonly image: string;
  /** What the webhook has received and {@linkcode told} has not returned. */
  readonly unread: Alert[] = [];
  readonly #parts: Parts;
  readonly #firing = new Set<string>();
  #release = 0;
  #orders = 0;

  private constructor(parts: Parts) {
    this.#parts = parts;
    this.clock = parts.clock;
    this.cluster = parts.cluster;
    this.agent = parts.cluster.agents[0];
    this.image = parts.registry.add(busyboxImage({ layers: [{ photo: { bytes: this.photo } }] }), "db:1");
  }

  /** Starts the machines; {@linkcode open} sets the shop up. */
  static async start(): Promise<Site> {
    await using undo = new AsyncDisposableStack();
    const dir = undo.adopt(await makeStateDir("hc-aging-"), (dir) => Deno.remove(dir, { recursive: true }));
    const clock = new FakedClock(dir);
    await clock.jumpTo(Math.ceil(clock.nowMs / DAY_MS) * DAY_MS);
    const pebble = undo.use(await Pebble.create({ address: OUTSIDE }));
    const disks: TestDisk[] = [];
    for (const _ of NODES) disks.push(undo.use(await TestDisk.create({ sizeBytes: DISK_BYTES })));
    const cluster = undo.use(
      await LiveCluster.start(NODES.length, {
        flags: [
          ...pebble.flags,
          "--insecure-registry",
          `${OUTSIDE}:${REGISTRY_PORT}`,
          "--respawn-on-node-failure",
        ],
        wrapper: clock.wrapper,
        dataDirOf: (i) => `${disks[i].path}/data`,
        spareHosts: 1,
      }),
    );
    const address = { hostname: OUTSIDE, port: REGISTRY_PORT };
    const registry = undo.use(inNetwork(cluster.lan.hosts.at(-1)!, () => startFaultRegistry({ address })));
    return new Site({ clock, cluster, pebble, registry, owned: undo.move() });
  }

  /** Host of everything that is not the cluster. */
  get outside() {
    return this.cluster.lan.hosts.at(-1)!;
  }

  /** Does all that the operator does before leaving the site alone. */
  async open({ certificateDays }: { certificateDays: number }): Promise<void> {
    const { pebble } = this.#parts;
    await this.restartAuthority(certificateDays);
    await pebble.point(DOMAIN, NODES.map(TestLan.address));
    for (const { host } of this.cluster.agents) await pebble.serveNames(host);
    const { image } = this;
    const command = ["httpd", "-f", "-p", "8080", "-h", "/data"];
    await this.deploy({
      name: "shop",
      services: { db: { image, command, volumes: ["data:/data"], stop_signal: "SIGKILL" } },
      volumes: { data: { "x-hypercore": { copies: 2, min_copies: 1, size: "48m" } } },
    }, ["--backup", `every=${BACKUP_HOURS}h,keep=3,keep-daily=0`]);
    await this.sh("cp /photo /data && touch /data/prices && sync -f /data");
    await this.release(0);
    await this.agent.spawn(
      ...[image, "--name", "report", "--schedule", "@daily", "--network", "shop_default"],
      ...["--", "wget", "-qO-", "http://db:8080/prices"],
    );
    await this.cluster.until(
      "there is a certificate",
      async () => (await this.certificate()).expiresAtMs > 0,
    );
    await this.restartAuthority();
    await this.copies();
    await this.agent.ok("backup", "shop");
    await this.#setWebhook();
  }

  /** Restarts the authority. Its clock is the real one, so its certificates then last until this day of the test, or for years. */
  async restartAuthority(lastDay?: number): Promise<void> {
    const { pebble } = this.#parts;
    await pebble.configure(lastDay && lastDay * DAY_MS / 1000);
    await pebble.run(this.outside);
    await Deno.writeTextFile(`${pebble.dir}/roots.pem`, await pebble.root(), { append: true });
  }

  async certificate(): Promise<{ expiresAtMs: number; renewsAtMs: number }> {
    const [{ expiresAt, renewsAt }] = JSON.parse(await this.agent.ok("certificates", "--json"));
    return { expiresAtMs: Date.parse(expiresAt), renewsAtMs: Date.parse(renewsAt) };
  }

  async deploy(project: object, flags: string[] = []): Promise<void> {
    const file = `${this.agent.dir}/compose.yaml`;
    await Deno.writeTextFile(file, JSON.stringify(project));
    await this.agent.ok("deploy", "--yes", "--file", file, ...flags);
  }

  /** Deploys a new image of the web server, which takes this share of each disk. */
  async release(share: number): Promise<void> {
    const text = `release ${++this.#release}`;
    const bytes = Buffer.alloc(Math.round(share * DISK_BYTES), text);
    const image = busyboxImage({ text, layers: [{ assets: { bytes } }] });
    const web = {
      image: this.#parts.registry.add(image, `web:${this.#release}`),
      ports: ["8080"],
      healthcheck: { test: "true", interval: "1h", start_period: "1m", start_interval: "1s" },
      deploy: { mode: "global", update_config: { parallelism: NODES.length } },
      "x-hypercore": { domains: [DOMAIN] },
    };
    await this.deploy({ name: "front", services: { web } });
  }

  /** Lets days pass. Each jump ends at a midnight, and is followed by the job, any due backup, `work` and a visit. */
  async pass(days: number, work?: () => Promise<void>): Promise<void> {
    for (let left = days; left > 0; left -= MAX_JUMP_DAYS) {
      const midnightMs = (Math.floor(this.clock.nowMs / DAY_MS) + Math.min(left, MAX_JUMP_DAYS)) * DAY_MS;
      await this.clock.jumpTo(midnightMs);
      await this.cluster.until("the job has run, and no backup is due", async () => {
        const listed = await this.agent.list() as unknown as WorkloadJson[];
        const { lastRunAt = "", lastStatus = "" } = listed.find(({ name }) => name === "report")!.schedule!;
        const backupAt = listed.find(({ name }) => name === "shop/db.1")?.backupAt ?? "";
        return Date.parse(lastRunAt) === midnightMs && ["completed", "failed"].includes(lastStatus) &&
          Date.parse(backupAt) > midnightMs - BACKUP_HOURS * 3_600_000;
      });
      await work?.();
      await this.visit();
    }
  }

  /** Asserts that a visitor with the nodes' clock gets the newest release by HTTPS from each, can order, and finds all data intact. */
  async visit(): Promise<void> {
    const [program, ...args] = this.clock.wrapper;
    for (const address of NODES.map(TestLan.address)) {
      const { stdout } = await this.outside.run(
        program,
        ...[...args, "curl", "-sS", "--noproxy", "*", "--cacert", `${this.#parts.pebble.dir}/roots.pem`],
        ...["--resolve", `${DOMAIN}:443:${address}`, `https://${DOMAIN}/`],
      );
      assert.equal(stdout, `release ${this.#release}`);
    }
    const seen = await this.sh(
      "cd /data && echo order >>orders && sync orders && wc -l <orders && md5sum photo",
    );
    assert.equal(seen, `${++this.#orders}\n${createHash("md5").update(this.photo).digest("hex")}  photo\n`);
  }

  /** Runs a script in the service that has the volume, and returns its output. */
  sh(script: string): Promise<string> {
    return this.agent.ok("exec", "-T", "shop/db", "sh", "-c", script);
  }

  /** Waits until the volume has both copies in sync. Returns their agents, the holder first. */
  copies(): Promise<LiveAgent[]> {
    return untilInSync(this.cluster, { name: VOLUME, count: 2 });
  }

  /** Returns the used share of each node's disk. */
  diskUse(): Promise<number[]> {
    return Promise.all(this.cluster.agents.map(async ({ dataDir }) => {
      const { free, total } = await diskLevelOf(dataDir);
      return 1 - free.bytes / total.bytes;
    }));
  }

  /** Waits for an alert whose `STATE TOPIC SUBJECT` matches, and takes it from {@linkcode unread}. */
  async told(pattern: RegExp): Promise<Alert> {
    const indexOf = () =>
      this.unread.findIndex(({ state, topic, subject }) => pattern.test(`${state} ${topic} ${subject}`));
    await this.cluster.until(`the webhook is told ${pattern}`, () => indexOf() >= 0);
    return this.unread.splice(indexOf(), 1)[0];
  }

  /** Runs work of the operator that restarts a service or makes a copy. The webhook may report that, if it reports the end too. */
  async maintain(work: () => Promise<unknown>): Promise<void> {
    assert.deepEqual([...this.unread], []);
    await work();
    await this.copies();
    await this.cluster.until("the service runs", async () => {
      return (await this.agent.cli(["exec", "-T", "shop/db", "true"])).code === 0;
    });
    await this.cluster.until("all alerts are resolved", () => this.#firing.size === 0);
    this.unread.length = 0;
  }

  /** Runs the commands in an alert's remedy, with these values for their placeholders. Returns their output. */
  async follow({ remedy }: Alert, values: Record<string, string> = {}): Promise<string> {
    const commands = Array.from(remedy.matchAll(/"hypercore ([^"]+)"/g), ([, words]) => words.split(" "));
    assert(commands.length > 0, `the remedy has no command: ${remedy}`);
    let output = "";
    for (const words of commands) {
      const { code, out, err } = await this.agent.cli(words.map((word) => values[word] ?? word));
      assert.equal(code, 0, `${words.join(" ")}: ${err}`);
      output += out + err;
    }
    return output;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#parts.owned.disposeAsync();
  }

  async #setWebhook(): Promise<void> {
    const receive = async (request: Request) => {
      const { text, alerts }: Payload = await request.json();
      console.log(`${new Date(this.clock.nowMs).toISOString()} webhook: ${text}`);
      this.unread.push(...alerts);
      for (const { state, topic, subject, aspect } of alerts) {
        this.#firing[state === "firing" ? "add" : "delete"](`${topic} ${subject} ${aspect}`);
      }
      return new Response();
    };
    const server = this.#parts.owned.use(
      inNetwork(this.outside, () => Deno.serve({ hostname: OUTSIDE, port: 0, onListen() {} }, receive)),
    );
    const stdin = `http://${OUTSIDE}:${server.addr.port}/\n`;
    const { code, err } = await this.agent.cli(["webhook", "set", "--after", "4s"], { stdin });
    assert.equal(code, 0, err);
  }
}
