import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { Client } from "@connectrpc/connect";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService, type MoveEvent } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { TransferService } from "../../proto/gen/hypercore/v1/transfer_pb.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { callContext, startNodes, type TestNode } from "./nodes.ts";

const STOP = "cluster.services.api.ClusterService/Stop";
const NAMES = ["n1", "n2", "n3"] as const;
type Name = typeof NAMES[number];
type Moment = "ended" | "created" | "deciding" | "decided" | "taking" | "restarting";

/** An engine whose workloads write to their volume when they end, and with a hook for faults. */
class WritingEngine extends MemoryEngine {
  /** Called at each step that a fault can follow. */
  onRestorePoint: (moment: Moment) => Promise<void> | void = () => {};
  readonly written: string[] = [];

  constructor(readonly name: Name, readonly data: string) {
    super();
    this.onStep = async (_id, step) => {
      if (step === "starting") await this.onRestorePoint("created");
    };
  }

  override exit(id: string, exitCode: number): void {
    const line = `${this.name}-${String(this.written.length).padStart(4, "0")}`;
    this.written.push(line);
    Deno.writeTextFileSync(`${this.data}/log`, `${line}\n`, { append: true });
    // Through a mapped page: neither the size nor the modification time shows this change.
    const { mtime } = Deno.statSync(`${this.data}/mapped`);
    Deno.writeTextFileSync(`${this.data}/mapped`, line);
    Deno.utimeSync(`${this.data}/mapped`, mtime!, mtime!);
    super.exit(id, exitCode);
  }

  override async end(id: string, options: { graceMs: number; signal?: AbortSignal }): Promise<void> {
    await super.end(id, options);
    await this.onRestorePoint("ended");
  }

  override async restart(...args: Parameters<MemoryEngine["restart"]>) {
    await this.onRestorePoint("restarting");
    return await super.restart(...args);
  }

  override async setLabels(id: string, labels: Record<string, string>): Promise<void> {
    const isDecision = (labels["hypercore.agent/given-to"] ?? "") !== "";
    if (isDecision) await this.onRestorePoint("deciding");
    if (labels["hypercore.agent/taken-from"] === "") await this.onRestorePoint("taking");
    await super.setLabels(id, labels);
    if (isDecision) await this.onRestorePoint("decided");
  }
}

/** Three nodes that keep their data and containers when their agents restart. */
async function startScene() {
  await using stack = new AsyncDisposableStack();
  const dirs = new Map<Name, string>();
  const engines = new Map<Name, WritingEngine>();
  const nodes = new Map<Name, TestNode>();
  const identities = new Map(NAMES.map((name) => [name, memoryIdentity()]));
  for (const name of NAMES) {
    const dir = await Deno.makeTempDir({ prefix: "hc-move-" });
    stack.defer(() => Deno.remove(dir, { recursive: true }));
    dirs.set(name, dir);
    engines.set(name, new WritingEngine(name, `${dir}/volumes/pg/data`));
  }
  const optionsOf = (name: string) => ({
    config: { dataDir: dirs.get(name as Name)! },
    parts: { identity: identities.get(name as Name)!, engine: engines.get(name as Name)! },
  });
  const cluster = stack.use(await startNodes(NAMES, optionsOf));
  for (const node of cluster.nodes) nodes.set(node.name as Name, node);
  const owned = stack.move();
  const running = async (id: string) => {
    const found: Name[] = [];
    for (const [name, engine] of engines) {
      const container = (await engine.list()).find((each) => each.id === id);
      if (container?.status === "running") found.push(name);
    }
    return found;
  };
  const holders = () => NAMES.filter((name) => isVolume(`${dirs.get(name)}/volumes/pg`));
  return {
    dirs,
    engines,
    nodes,
    running,
    holders,
    async move(id: string, to: Name, signal = new AbortController().signal): Promise<MoveEvent[]> {
      const admin = nodes.get("n1")!.running.methods(ClusterAdminService);
      return await Array.fromAsync(
        admin.move({ id, to, minUptimeMs: 0 } as never, callContext(signal)) as AsyncIterable<MoveEvent>,
      );
    },
    /** Starts an agent again after it was disposed of. */
    async restart(name: Name): Promise<void> {
      await nodes.get(name)![Symbol.asyncDispose]();
      const { host, port } = nodes.get("n1")!.running.cluster.membership.self.address;
      const joins = [`${host}:${port}`];
      const again = owned.use(
        await startNodes([name], (each) => ({ ...optionsOf(each), cluster: { joins } })),
      );
      nodes.set(name, again.nodes[0]);
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

function isVolume(dir: string): boolean {
  try {
    const files = [...Deno.readDirSync(dir)].map(({ name }) => name);
    return files.includes("data") && !files.includes("taken-from");
  } catch {
    return false;
  }
}

/** Writes the files of a volume as a program would. */
async function fill(data: string): Promise<void> {
  await Deno.mkdir(`${data}/table`, { recursive: true });
  await Deno.writeFile(`${data}/table/1`, crypto.getRandomValues(new Uint8Array(60_000)), { mode: 0o640 });
  await Deno.link(`${data}/table/1`, `${data}/table/2`);
  await Deno.symlink("/etc/passwd", `${data}/link`);
  await Deno.writeTextFile(`${data}/log`, "");
  // With this hole the volume is sent compressed, unlike the anonymous one.
  await Deno.writeTextFile(`${data}/sparse`, "record");
  await Deno.truncate(`${data}/sparse`, 1 << 20);
  await Deno.writeTextFile(`${data}/mapped`, "n0-0000");
  const later = new Date(Date.now() + 3_600_000);
  await Deno.utime(`${data}/mapped`, later, later);
}

/** Its restart policy would not make up for a start that a move omits. */
const DB = { imageRef: "db:1", restart: "no", mounts: [{ type: "volume", source: "pg", target: "/data" }] };

Deno.test("a move takes all volumes of a workload along, whatever fails on the way", async (test) => {
  await using at = await startScene();
  const { engines, nodes, dirs } = at;
  const spawned = await nodes.get("n1")!.running.calls.spawn(
    create(VmSpawnRequestSchema, { ...DB, node: "n2" } as never),
  );
  const { id } = spawned;
  await fill(`${dirs.get("n2")}/volumes/pg/data`);
  const anonymous = `${id}.data--anonymous`;
  await Deno.mkdir(`${dirs.get("n2")}/volumes/${anonymous}/data`, { recursive: true });
  await Deno.writeTextFile(`${dirs.get("n2")}/volumes/${anonymous}/data/cache`, "warm");
  const table = await Deno.readFile(`${dirs.get("n2")}/volumes/pg/data/table/1`);
  const agree = (node: Name) =>
    until(`n1 knows that it runs on ${node}`, () => {
      const { core } = nodes.get("n1")!.running.cluster;
      const found = core.find(id);
      const [copy] = found.kind === "found" ? found.instances : [];
      return copy?.nodeName === node && copy.workload.status === "running";
    });
  /** Waits until one node has the workload and its data, and checks the data. */
  const isOn = async (node: Name, written: readonly string[]) => {
    let found = "";
    await until(() => `${id} and its data are only on ${node}, but ${found}`, async () => {
      found = `it runs on [${await at.running(id)}], with data on [${at.holders()}]`;
      return found === `it runs on [${node}], with data on [${node}]`;
    });
    const data = `${dirs.get(node)}/volumes/pg/data`;
    const log = (await Deno.readTextFile(`${data}/log`)).trim().split("\n");
    for (const line of written) assert(log.includes(line), `${line} is lost: ${log}`);
    assert.equal(await Deno.readTextFile(`${data}/mapped`), log.at(-1));
    assert.deepEqual(await Deno.readFile(`${data}/table/2`), table);
    assert.equal((await Deno.stat(`${data}/table/1`)).nlink, 2);
    assert.equal(await Deno.readLink(`${data}/link`), "/etc/passwd");
    assert.equal(await Deno.readTextFile(`${dirs.get(node)}/volumes/${anonymous}/data/cache`), "warm");
    await agree(node);
  };

  /** What fails: hooks for the source and the target node, and which node has the workload in the end. */
  const faults: Record<string, {
    arm?: (from: Name, to: Name) => void;
    /** Resolves once the fault has happened, if that can be after the move has returned. */
    reached?: () => Promise<void>;
    after?: (from: Name, to: Name) => Promise<void>;
    error?: RegExp;
    ends: "there" | "here";
  }> = {
    "nothing fails": { ends: "there" },
    "the client goes away after the process has ended": {
      arm(from) {
        engines.get(from)!.onRestorePoint = (moment) => moment === "ended" ? client.abort() : undefined;
      },
      error: /./,
      ends: "here",
    },
    "the new node cannot create the container": {
      arm(_from, to) {
        engines.get(to)!.failNext(
          "create",
          cannot("create it", "exhausted", "the disk is full"),
        );
      },
      error: /the disk is full/,
      ends: "here",
    },
    "the hold is lost while the new node creates the container": {
      arm(_from, to) {
        const refused = Promise.withResolvers<void>();
        const { network } = nodes.get(to)!.running, { client } = network;
        let isCreated = false;
        network.client = (service, nodeId) => {
          const real = client.call(network, service, nodeId);
          if (service as unknown !== TransferService) return real as never;
          network.client = client;
          const source = real as Client<typeof TransferService>;
          const renew: typeof source.renew = (request, options) => {
            if (!isCreated || request.leaseMs === 0) return source.renew(request, options);
            setTimeout(refused.resolve);
            return Promise.reject(
              new RuntimeError("precondition", "Cannot hold it any longer", { isWhole: true }),
            );
          };
          return { ...source, renew } as never;
        };
        engines.get(to)!.onRestorePoint = (moment) => {
          isCreated ||= moment === "created";
          if (isCreated) return refused.promise;
        };
      },
      error: /Cannot hold it any longer/,
      ends: "here",
    },
    "containerd is away when the old node decides": {
      arm(from) {
        let failures = 1;
        engines.get(from)!.onRestorePoint = (moment) => {
          if (moment === "decided" && failures-- > 0) {
            throw new RuntimeError("unavailable", "Cannot label it", { isWhole: true });
          }
        };
      },
      ends: "there",
    },
    "the old node's agent ends before it decides": {
      arm(from, to) {
        engines.get(to)!.onRestorePoint = async (moment) => {
          if (moment === "created") await nodes.get(from)![Symbol.asyncDispose]();
        };
      },
      after: (from) => at.restart(from),
      error: /Cannot complete the move yet|canceled the move/,
      ends: "here",
    },
    "the old node's agent ends after it has decided": {
      arm(from) {
        engines.get(from)!.onRestorePoint = (moment) => {
          if (moment !== "decided") return;
          void nodes.get(from)![Symbol.asyncDispose]();
          throw new RuntimeError("unavailable", "Cannot label it", { isWhole: true });
        };
      },
      after: (from) => at.restart(from),
      error: /Cannot complete the move yet/,
      ends: "there",
    },
    "the new node's agent ends after the old one has decided": {
      arm(from, to) {
        engines.get(from)!.onRestorePoint = (moment) => {
          if (moment === "decided") void nodes.get(to)![Symbol.asyncDispose]();
        };
      },
      after: (_from, to) => at.restart(to),
      error: /./,
      ends: "there",
    },
    "the new node's agent ends before it starts the instance that it has stopped while in doubt": {
      arm(_from, to) {
        let failures = 1;
        engines.get(to)!.onRestorePoint = (moment) => {
          if (moment === "restarting") ended.resolve(nodes.get(to)![Symbol.asyncDispose]());
          else if (moment !== "taking" || failures-- <= 0) return;
          throw new RuntimeError("unavailable", "Cannot reach containerd", { isWhole: true });
        };
      },
      reached: () => ended.promise,
      after: (_from, to) => at.restart(to),
      error: /./,
      ends: "there",
    },
  };
  const ended = Promise.withResolvers<void>();
  let client = new AbortController();
  let [from, to]: Name[] = ["n2", "n3"];
  for (const [name, { arm, reached, after, error, ends }] of Object.entries(faults)) {
    const isDone = await test.step(name, async () => {
      client = new AbortController();
      await agree(from);
      const before = engines.get(from)!.written.length;
      arm?.(from, to);
      const moving = at.move(id, to, client.signal);
      if (error === undefined) {
        assert.deepEqual((await moving).slice(-3).map(({ step }) => step), ["stopping", "started", "moved"]);
      } else await moving.then(() => {}, (reason) => assert.match(String(reason), error));
      await reached?.();
      for (const engine of engines.values()) engine.onRestorePoint = () => {};
      await after?.(from, to);
      const written = engines.get(from)!.written.slice(before);
      if (ends === "there") [from, to] = [to, from];
      await isOn(from, written);
    });
    if (!isDone) return;
  }

  await test.step("it is stopped after its process has ended", async () => {
    const stopped = Promise.withResolvers<unknown>();
    engines.get(from)!.onRestorePoint = (moment) => {
      if (moment === "ended") stopped.resolve(nodes.get("n1")!.call(STOP, { id }));
    };
    await assert.rejects(at.move(id, to));
    await stopped.promise;
    await until("no copy is left", async () => {
      const lists = await Promise.all([...engines.values()].map((engine) => engine.list()));
      return lists.flat().length === 0;
    });
    assert.deepEqual(at.holders(), [from]);
  });
});
