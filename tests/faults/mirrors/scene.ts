import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { isWhole } from "../../e2e/live_cluster.ts";
import { type ListedVolume, volumesOn } from "../../e2e/mirrored_volumes.ts";
import { DATA } from "../../e2e/postgres_table.ts";
import { commandLine } from "../../e2e/processes.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { IMAGE, type Machines } from "../machines.ts";
import { nodeName } from "../model.ts";
import type { Clients } from "./clients.ts";

/** Name of the database's volume. */
export const VOLUME = "shop_pg";
/** Name of a web server's image, which each node has. */
export const WEB_IMAGE = "test/web:1";
/** Time in which the requests of a stopped front end reach all copies, milliseconds. */
const SETTLE_MS = 10_000;

/** The nodes by their indexes. With three copies, the voter has one too. */
export type Roles = Record<"holder" | "mirror" | "voter", number>;
/** A daemon of the data path, by the beginning of its directory's name. */
export type DaemonName = "front" | "back" | "export";

/** PostgreSQL on a mirrored volume, beside a stateless workload. */
export class Scene {
  /** Id of the stateless workload, which serves HTTP. */
  stateless = "";
  #copies = 2;

  /** `dir` is for temporary files. */
  constructor(readonly machines: Machines, readonly clients: Clients, readonly dir: string) {}

  async deploy(): Promise<void> {
    const { machines, clients } = this, agent = machines.agent(0)!, file = `${this.dir}/compose.yaml`;
    const settings = [
      "min_wal_size=32MB",
      "max_wal_size=32MB",
      "checkpoint_timeout=30s",
      "shared_buffers=16MB",
    ];
    const db = {
      image: IMAGE,
      command: settings.map((setting) => `--${setting}`),
      mem_limit: "512m",
      ports: ["5432:5432"],
      volumes: [`pg:${DATA}`],
    };
    const pg = { "x-hypercore": { copies: this.#copies, size: "384m" } };
    await Deno.writeTextFile(file, JSON.stringify({ services: { db }, volumes: { pg } }));
    await agent.ok("deploy", "--yes", "-p", "shop", "-f", file);
    const server = "--mem 32 --cpu 0.5 --stop-timeout 0 -p 8080:8080";
    for (const each of machines.agents) await each.load(busyboxImage(), WEB_IMAGE);
    this.stateless = await agent.spawn("--image-ref", WEB_IMAGE, ...server.split(" "));
    await clients.start(machines.indexes);
  }

  async setCopies(copies: number): Promise<void> {
    await this.machines.insist(0, ["volume", "set", VOLUME, "--copies", String(copies)]);
    this.#copies = copies;
  }

  /** Returns the volume as a node lists it. */
  async volume(via: number): Promise<ListedVolume | undefined> {
    return (await volumesOn(this.machines.agent(via)!)).find(({ name }) => name === VOLUME);
  }

  /** Returns the nodes whose copies are in sync, as a node lists them. */
  async inSync(via: number): Promise<number[]> {
    const { copies = [] } = await this.volume(via) ?? {};
    return copies.filter(({ state }) => state === "in sync").map(({ node }) => this.#indexOf(node));
  }

  /** Waits until the database commits, and all nodes list one volume with all copies in sync. */
  async converge(): Promise<Roles> {
    const { agents, indexes } = this.machines;
    await isWhole(agents);
    let views: ListedVolume[][] = [];
    return await until(() => `the volume is repaired: ${JSON.stringify(views)}`, async () => {
      await this.clients.nextCommit();
      views = await Promise.all(agents.map(volumesOn));
      const isRepaired = views.flat().length === agents.length &&
        views.flat().every(({ node, problem, copies }) =>
          !problem && node === views[0][0].node && copies?.length === this.#copies &&
          copies.every(({ state }) => state === "in sync")
        );
      if (!isRepaired) return undefined;
      const [[{ node, copies }]] = views, holder = this.#indexOf(node);
      const mirror = this.#indexOf(copies!.find((copy) => copy.node !== node)!.node);
      return { holder, mirror, voter: indexes.find((each) => each !== holder && each !== mirror)! };
    });
  }

  /**
   * Asserts that the copies in sync are equal bit by bit, and that `e2fsck` finds nothing. Only holds back the writes, because a new mount
   * could repair a difference. Returns false if a copy has left the set meanwhile.
   */
  async checkCopies({ holder, mirror }: Roles): Promise<boolean> {
    const host = this.machines.lan.hosts.at(-1)!, snapshot = `${this.dir}/snapshot.img`;
    const nodes = await this.inSync(holder);
    if (nodes.length < this.#copies) return false;
    {
      using resume = new DisposableStack();
      assert.equal(this.signal(holder, "front", "SIGSTOP"), 1);
      resume.defer(() => this.signal(holder, "front", "SIGCONT"));
      for (const node of nodes.filter((node) => node !== holder)) {
        const request = { program: "cmp", args: [this.image(holder), this.image(node)], timeoutMs: 60_000 };
        let last = { code: 1, stdout: "" };
        await until(
          () => `the copies are equal: ${last.stdout}`,
          async () =>
            (last = await host.runCommand(request)).code === 0 ||
            !isDeepStrictEqual(await this.inSync(holder), nodes),
          SETTLE_MS,
        );
        if (last.code !== 0) return false;
      }
      await host.run("cp", "--sparse=always", this.image(mirror), snapshot);
    }
    await host.run("e2fsck", "-p", "-E", "journal_only", snapshot);
    await host.run("e2fsck", "-f", "-n", snapshot);
    await Deno.remove(snapshot);
    return true;
  }

  /** Returns the path of a node's copy, which holds in any mount namespace. */
  image(node: number): string {
    const dir = `/proc/${Deno.pid}/root${this.machines.disk(node).path}/data/volumes/.mirrors`;
    return `${dir}/${readdirSync(dir)[0]}`;
  }

  /** Writes random bytes to a file of the volume, and syncs it. Fails silently if a fault ends the container. */
  async write(via: number, { name, mebibytes }: { name: string; mebibytes: number }): Promise<void> {
    const dd = `dd if=/dev/urandom of=${DATA}/${name} bs=1M count=${mebibytes} conv=notrunc,fsync`;
    await this.machines.cli(via, ["exec", "shop/db", ...dd.split(" ")]);
  }

  /** Sends a signal to a node's daemons of one kind. Returns their number. */
  signal(node: number, daemon: DaemonName, signal: Deno.Signal): number {
    const own = new RegExp(`^${this.machines.agent(node)?.stateDir}/mirrors/\\w+/${daemon}`);
    let count = 0;
    for (const pid of readdirSync("/proc").map(Number).filter((pid) => pid > 1)) {
      try {
        if (!commandLine(pid)[0]?.endsWith("qemu-storage-daemon")) continue;
        if (!own.test(Deno.readLinkSync(`/proc/${pid}/cwd`))) continue;
        Deno.kill(pid, signal);
        count++;
      } catch (error) {
        ignoreMissing(error);
      }
    }
    return count;
  }

  #indexOf(name: string): number {
    return this.machines.indexes.findIndex((node) => nodeName(node) === name);
  }
}
