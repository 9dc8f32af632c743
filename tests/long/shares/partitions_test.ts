/**
 * Tests that a replica that writes to a share never runs twice, whenever its node is cut off. The nodes' container
 * engines are fakes, which mount nothing.
 *
 * @module
 */
import assert from "node:assert/strict";
import { mirrorsInSync } from "../../../agent/storage/volumes/core/mirroring.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { MirroredShop } from "../../cluster/mirrored_shop.ts";
import { type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";
import { until } from "../../support/until.ts";
import { write } from "../../support/write_file.ts";

const HEALTHY = { healthcheck: { test: ["CMD", "true"], start_interval: "1s" } };
const SHARE = { driver_opts: { type: "nfs", device: ":/films", o: "addr=nas" } };
const FAILOVER_MS = 180_000;

/** Three nodes, and a project whose service "writer" writes to a share. */
class Media implements AsyncDisposable {
  readonly cluster = new MirroredShop();
  readonly #dir = Deno.makeTempDirSync();
  /** The node that receives the commands. */
  via!: TestNode;
  /** Highest number of nodes on which the writer has run at the same time. */
  mostWriters = 0;
  /** Called after a node has created the writer's container. */
  onCreated = (_node: TestNode) => {};

  async start(): Promise<void> {
    await this.cluster.start();
    [this.via] = this.cluster.nodes;
    for (const node of this.cluster.nodes) {
      const { engine } = node, [create, restart] = [engine.create.bind(engine), engine.restart.bind(engine)];
      const counted = async <T>(container: T) => {
        this.mostWriters = Math.max(this.mostWriters, (await this.nodesOf("writer")).length);
        return container;
      };
      engine.restart = async (id, options) => await counted(await restart(id, options));
      engine.create = async (spec, options) => {
        const container = await counted(await create(spec, options));
        if (spec.image.includes("writer")) this.onCreated(node);
        return container;
      };
    }
  }

  async nodesOf(service: string): Promise<TestNode[]> {
    const { nodes } = this.cluster;
    const lists = await Promise.all(nodes.map(({ engine }) => engine.list()));
    return nodes.filter((_, at) =>
      lists[at].some(({ status, image }) => status === "running" && image.includes(service))
    );
  }

  /** Waits until a service runs on a node other than `node`. */
  untilLeft(service: string, node: TestNode): Promise<TestNode> {
    const other = async () => (await this.nodesOf(service)).find((each) => each !== node);
    return until(`${service} runs on another node`, other, FAILOVER_MS);
  }

  /** Writes the Compose file. `services` has the volume entries of each service. */
  define(services: Record<string, string[]> = { writer: ["films:/films"] }, version = 1): void {
    const entries = Object.entries(services)
      .map(([name, volumes]) => [name, { ...HEALTHY, image: `${name}:${version}`, volumes }]);
    const small = { "x-hypercore": { size: "64M" } };
    const volumes = { films: SHARE, config: small, index: small };
    const project = { name: "media", services: Object.fromEntries(entries), volumes };
    write(`${this.#dir}/compose.yaml`, JSON.stringify(project));
  }

  /** Runs a command as root, and returns its output. With `code`, asserts the exit code. */
  async cli(line: string, code?: number): Promise<string> {
    const { running, dataDir } = this.via;
    const env = {
      HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: dataDir,
      HOME: this.#dir,
    };
    const files = { [`${dataDir}/token`]: "root" };
    const { out, err, ...result } = await runCli(line.split(" "), { env, files, cwd: this.#dir });
    if (code !== undefined) assert.equal(result.code, code, out + err);
    return out + err;
  }

  /** Waits until all other nodes count a node as unreachable, and then declares it lost. */
  async declareLost(node: TestNode): Promise<void> {
    const isNoticed = ({ running }: TestNode) =>
      running.cluster.core.unreachable([node.identity.nodeId]).length > 0;
    const others = this.cluster.nodes.filter((other) => other !== node);
    await until("the failure is noticed", () => others.every(isNoticed), FAILOVER_MS);
    await this.cli(`node lost ${node.name} --yes`, 0);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.cluster[Symbol.asyncDispose]();
    await Deno.remove(this.#dir, { recursive: true });
  }
}

Deno.test("a writer starts once although its node is cut off during the start", async () => {
  await using media = new Media();
  await media.start();
  await media.cli("node cordon n1", 0);
  let cut: TestNode | undefined;
  for (const node of media.cluster.nodes) {
    const { local } = node.running.placement, start = local.start.bind(local);
    local.start = (request, options) => {
      if (cut === undefined) media.cluster.cutOff(cut = node);
      // A node that is cut off does not notice at once that its caller is gone.
      return start(request, { ...options, signal: undefined });
    };
  }
  media.define();
  await media.cli("up -d --yes", 0);
  assert.equal(media.mostWriters, 1);
  assert.notDeepEqual(await media.nodesOf("writer"), [cut]);
});

Deno.test("a writer that has started just before its node is cut off waits for node lost", async () => {
  await using media = new Media();
  await media.start();
  await media.cli("node cordon n1", 0);
  let cut: TestNode | undefined;
  media.onCreated = (node) => {
    if (cut !== undefined) return;
    media.cluster.cutOff(cut = node);
    node.engine.remove = () => Promise.reject(new Error("the container runtime hangs"));
  };
  media.define();
  assert.match(await media.cli("up -d --yes", 1), /unreachable/);
  assert.match(await media.cli("up -d --yes", 1), /may still be writing to its share .*node lost/);
  assert.equal(media.mostWriters, 1);
  await media.declareLost(cut!);
  await media.cli("up -d --yes", 0);
});

Deno.test("a node that was away when a writer started learns of it from the other members", async () => {
  await using media = new Media();
  await media.start();
  const [, owner, away] = media.cluster.nodes;
  const isLive = ({ running }: TestNode, { identity }: TestNode) =>
    running.cluster.core.unreachable([identity.nodeId]).length === 0;
  await media.cli("node cordon n1", 0);
  const reconnect = media.cluster.cutOff(away);
  await until(
    "the partition is noticed",
    () => !isLive(media.via, away) && !isLive(away, owner),
    FAILOVER_MS,
  );
  media.define();
  await media.cli("up -d --yes", 0);
  const { id, sourceRequest } = owner.running.cluster.core.replicas("media")[0].workload;

  // Gossip replays only recent events to a returning node.
  away.running.cluster.core.userEvent = () => [];
  const reconnected = reconnect();
  media.cluster.cutOff(owner);
  await reconnected;
  await until("the node is back", () => isLive(media.via, away) && isLive(away, media.via), FAILOVER_MS);
  await untilRecordsAgree([media.via, away]);
  await assert.rejects(
    away.running.placement.local.start({ ...sourceRequest!, health: undefined }, { id }),
    /may still be writing to its share on the unreachable node "n2"/,
  );
  assert.equal(media.mostWriters, 1);
});

Deno.test("a writer does not restart while the target of its failed move may run it", async () => {
  await using media = new Media();
  await media.start();
  media.define();
  await media.cli("up -d --yes", 0);
  const [source] = await media.nodesOf("writer");
  media.via = source;
  let target: TestNode | undefined;
  media.onCreated = (node) => {
    media.cluster.cutOff(target = node);
    media.onCreated = () => {};
    // The container outlives the move, as it would if the agent had died.
    node.engine.end = node.engine.remove = () => Promise.reject(new Error("the container runtime hangs"));
  };
  await media.cli("move media/writer --min-uptime 0s", 1);
  const waits = async () =>
    /may still be writing to its share .*node lost/.test(await media.cli("apps media"));
  await until("the source node waits", async () => media.mostWriters > 1 || await waits(), FAILOVER_MS);
  assert.equal(media.mostWriters, 1);
  await media.declareLost(target!);
  await media.untilLeft("writer", target!);
});

Deno.test("beside a writer, mirrored services fail over as usual", async () => {
  await using media = new Media();
  await media.start();
  const services = {
    writer: ["films:/films", "config:/config"],
    neighbor: ["config:/config"],
    reader: ["films:/films:ro", "index:/index"],
  };
  media.define(services);
  const plan = await media.cli("up -d --yes --copies 2", 0);
  assert.deepEqual(plan.match(/\w+(?= writes to a share)/g), ["writer"]);
  const [failed] = await media.nodesOf("writer");
  const isProtected = ({ running }: TestNode) =>
    running.volumeRecords.registers().every((register) =>
      register.voters.length === 3 && mirrorsInSync(register).length > 0
    );
  await until("the volumes are mirrored", () => media.cluster.nodes.every(isProtected), FAILOVER_MS);
  if (!(await media.nodesOf("reader")).includes(failed)) {
    await media.cli(`move media/reader --to ${failed.name} --min-uptime 0s`, 0);
  }
  await until("the volumes are mirrored", () => media.cluster.nodes.every(isProtected), FAILOVER_MS);
  await untilRecordsAgree(media.cluster.nodes);
  assert.match(await media.cli("check"), /writes to the share nfs:\/\/nas\/films/);

  media.via = media.cluster.nodes.find((node) => node !== failed)!;
  media.cluster.cutOff(failed);
  await media.untilLeft("reader", failed);
  const withConfig = await media.untilLeft("neighbor", failed);
  assert.ok((await media.nodesOf("writer")).every((node) => node === failed));
  assert.match(await media.cli("check"), /writer is waiting, because it writes to a share/);
  await media.declareLost(failed);
  assert.equal(await media.untilLeft("writer", failed), withConfig);
});

Deno.test("a member whose workloads are unknown blocks a writer until node lost", async () => {
  await using media = new Media();
  await media.start();
  const [, , failed] = media.cluster.nodes;
  const unknown = ({ running: { cluster: { core: { reads } } } }: TestNode) => {
    const reported = reads.reportedWorkloads.bind(reads);
    reads.reportedWorkloads = (id) => id === failed.identity.nodeId ? undefined : reported(id);
  };
  media.cluster.nodes.forEach(unknown);
  media.cluster.fail(failed);
  media.define();
  assert.match(await media.cli("up -d --yes", 1), /it is unknown whether .*"hypercore node lost n3"/);
  await media.declareLost(failed);
  await media.cli("up -d --yes", 0);
});
