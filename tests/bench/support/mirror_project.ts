import { listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { type ListedVolume, untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE } from "../../e2e/support/postgres_table.ts";
import { DelayRelay } from "../../support/delay_relay.ts";
import type { TestImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { type PathName, storageDaemonDir } from "../../support/storage_daemon.ts";
import { backEndsOf, ContainerFiles, prepareTables, SETTINGS, touchPages } from "./mirror_place.ts";

/** PostgreSQL in a directory of the project and on a named volume, and a service whose directory is journaled. */
const COMPOSE = `
x-database: &database
  image: ${IMAGE}
  command: ${JSON.stringify(SETTINGS)}
  deploy: { placement: { constraints: [node.hostname == n1] } }
services:
  bound: { <<: *database, volumes: ["./db:${DATA}"] }
  named: { <<: *database, volumes: ["db:${DATA}"] }
  web: { image: ${IMAGE}, entrypoint: [sh, -c, "trap exit INT; sleep 1000000 & wait"], volumes: ["./uploads:/uploads"] }
volumes: { db: {} }
`;
const VOLUME_SIZE = "3g";

/** A mirrored project on the first node of a cluster of its own. The second node has the mirrors, and a third only votes. */
export class MeasuredProject implements AsyncDisposable {
  readonly #cluster: LiveCluster;
  #relay: DelayRelay | undefined;

  private constructor(cluster: LiveCluster) {
    this.#cluster = cluster;
  }

  /** Starts the agents of a bundle, and both databases with the tables of pgbench. */
  static async start(
    path: PathName,
    { bundle, image }: { bundle: string; image: TestImage },
  ): Promise<MeasuredProject> {
    await using undo = new AsyncDisposableStack();
    const qemuDir = await storageDaemonDir(path);
    const cluster = await LiveCluster.start(3, {
      flagsOf: (index) => index === 2 ? ["--tag", "copies=no"] : [],
      bundle,
      qemuDirOf: () => qemuDir,
    });
    const project = undo.use(new MeasuredProject(cluster));
    const [first, second] = cluster.agents;
    for (const agent of [first, second]) await agent.load(image, IMAGE);
    project.#relay = await DelayRelay.start(second.host, { client: TestLan.address(0) });
    await Deno.writeTextFile(`${first.dir}/compose.yaml`, COMPOSE);
    const { code, out } = await first.terminal(`set -e; mount -t tmpfs -o mode=755 tmpfs /srv
      mkdir /srv/shop; cp ${first.dir}/compose.yaml /srv/shop; cd /srv/shop
      hypercore up --yes --copies 2 --min-copies 1 </dev/null`);
    if (code !== 0) throw new Error(`Cannot deploy the project: ${out}`);
    for (const { name, dataPath, dataPathReason } of await project.#volumes()) {
      if (dataPath !== path) throw new Error(`Cannot measure the path "${path}": ${dataPathReason}`);
      await first.ok("volume", "set", name, "--size", VOLUME_SIZE);
    }
    for (const service of ["bound", "named"] as const) {
      const database = await project.filesOf(service);
      await prepareTables(database, cluster);
      await touchPages(database);
    }
    undo.move();
    return project;
  }

  async filesOf(service: "bound" | "named" | "web"): Promise<ContainerFiles> {
    const [agent] = this.#cluster.agents;
    const { id } = (await listOn(agent)).find(({ name }) => name === `shop/${service}.1`)!;
    return new ContainerFiles(agent, { id, dir: service === "web" ? "/uploads" : DATA, isMirrored: true });
  }

  /** Sets the round-trip time to the second node. Zero removes the relay, and its cost, for good. */
  async delay(roundTripMs: number): Promise<void> {
    if (roundTripMs > 0) await this.#relay?.delay(roundTripMs);
    else await this.#removeRelay();
    // These commits wait for new connections.
    for (const service of ["bound", "named"] as const) {
      await (await this.filesOf(service)).sh("psql -c 'create table t (); drop table t'");
    }
    for (const { name } of await this.#volumes()) await untilInSync(this.#cluster, { name, count: 2 });
  }

  /** Returns a text that changes when a mirror is dropped, even if it has returned. */
  backEnds(): string {
    return backEndsOf(this.#cluster.agents[0]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _cluster = this.#cluster;
    // The cluster ends its second node first, for which the volumes would wait.
    await this.#cluster.agents[0].cli(["stop", "shop", "--grace", "0"]);
    await this.#removeRelay();
  }

  async #volumes(): Promise<ListedVolume[]> {
    return (await volumesOn(this.#cluster.agents[0])).filter(({ name }) => /^shop_db$|--node$/.test(name));
  }

  async #removeRelay(): Promise<void> {
    await using _relay = this.#relay;
    this.#relay = undefined;
  }
}
