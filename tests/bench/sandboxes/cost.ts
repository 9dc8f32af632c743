/** The CPU time of a container's creation and removal. It counts the agent, its proxy, containerd and all that they start. */

import { setTimeout as delay } from "node:timers/promises";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "../../../runtime/containerd/any.ts";
import { startSystem, type System } from "../features/systems.ts";
import { setting } from "../support/setting.ts";
import { call, CLUSTER_SERVICE, type Row } from "./row.ts";

/** Default numbers of turns, and of other containers on the node; overridden by ROUNDS and WORKLOADS. */
const [ROUNDS, WORKLOADS] = [3, 50];
const CYCLES_PER_TURN = 8;
/** Number of concurrent starts, as in the refill of a pool. */
const LANES = 4;
/** Time for the work that follows a turn, such as the creation of spare networks, in milliseconds. */
const SETTLE_MS = 1_000;
/** Time in which a new workload gets additional proofs and measurements, in milliseconds. */
const YOUTH_MS = 65_000;
const AS_SANDBOX = { disk_bytes: 64 << 20, network_mode: "internet-only" };
const EARLIER = "the earlier build";

/** Lets this build and the earlier build take turns, each on a node that runs other containers. */
export async function measureCost(): Promise<Row[]> {
  const [rounds, workloads] = [setting("ROUNDS", ROUNDS), setting("WORKLOADS", WORKLOADS)];
  await using owned = new AsyncDisposableStack();
  const own = await startSystem("hypercore", { owned, nodes: 1 });
  const earlier = await startSystem("earlier", { owned, nodes: 1 });
  const others = new Map<System, string[]>([[own, []], [earlier, []]]);
  const [ownFirstMs, earlierFirstMs] = await Promise.all(
    [...others].map(([system, ids]) =>
      cpuMsOf(system, async () => {
        while (ids.length < workloads) ids.push(await spawn(system));
        await delay(YOUTH_MS);
      })
    ),
  );
  const inTurns = async (...sides: [System, () => Promise<unknown>][]) => {
    const values = sides.map((): number[] => []);
    for (let turn = 0; turn < rounds; turn++) {
      for (const [i, [system, work]] of sides.entries()) {
        values[i].push(await cpuMsOf(system, work) / CYCLES_PER_TURN);
      }
    }
    return values;
  };
  const cycles = (system: System, fields = {}, lanes = 1): [System, () => Promise<unknown>] => [
    system,
    () => repeat(async () => await stop(system, await spawn(system, fields)), lanes),
  ];
  const [plainMs, peerMs, bareMs] = await inTurns(cycles(own), cycles(earlier), [
    own,
    () => repeat(() => bareCycle(own, others.get(own)?.[0] ?? ""), 1),
  ]);
  const refill = await inTurns(cycles(own, AS_SANDBOX, LANES), cycles(earlier, AS_SANDBOX, LANES));
  const [ownLastMs, earlierLastMs] = await Promise.all(
    [...others].map(([system, ids]) =>
      cpuMsOf(system, async () => {
        for (const id of ids) await stop(system, id);
      })
    ),
  );
  return [
    {
      title: "CPU time of a container's creation and removal",
      own: plainMs,
      peer: EARLIER,
      other: peerMs,
      target: 0.5,
    },
    {
      title: "control: containerd, its shim and runc alone",
      own: bareMs,
      peer: `${EARLIER}, whole`,
      other: peerMs,
    },
    {
      title: `CPU time with a disk and \`internet-only\`, ${LANES} at once`,
      own: refill[0],
      peer: EARLIER,
      other: refill[1],
    },
    {
      title: "CPU time with a life of over a minute",
      own: [(ownFirstMs + ownLastMs) / workloads],
      peer: EARLIER,
      other: [(earlierFirstMs + earlierLastMs) / workloads],
    },
  ];
}

async function cpuMsOf(system: System, work: () => Promise<unknown>): Promise<number> {
  const beforeMs = system.cpuMs().daemons;
  await work();
  await delay(SETTLE_MS);
  return system.cpuMs().daemons - beforeMs;
}

function repeat(cycle: () => Promise<unknown>, lanes: number): Promise<unknown> {
  return Promise.all(Array.from({ length: lanes }, async () => {
    for (let done = 0; done < CYCLES_PER_TURN; done += lanes) await cycle();
  }));
}

async function spawn({ agents: [agent], env }: System, fields = {}): Promise<string> {
  const request = { cores: 1, memory: 32, image_ref: env.IMAGE, args: ["sleep", "inf"], ...fields };
  return (await call<{ id: string }>(agent, `${CLUSTER_SERVICE}/Spawn`, request)).id;
}

async function stop({ agents: [agent] }: System, id: string): Promise<void> {
  await call(agent, `${CLUSTER_SERVICE}/Stop`, { id, grace_ms: 0 });
}

/**
 * Creates and removes a copy of the container `template` with the fewest calls of containerd. The copy joins the
 * template's network, and has no user namespace and no log. The CPU time of this client does not count.
 */
async function bareCycle({ agents: [agent] }: System, template: string): Promise<void> {
  await using client = agent.containerd();
  const { container: model } = await client.containers.get({ id: template });
  if (model === undefined) throw new Error(`Cannot copy container "${template}": it does not exist`);
  const { image, runtime, snapshotter } = model;
  const id = `bare-${crypto.randomUUID().slice(0, 8)}`, task = { containerId: id };
  const spec = JSON.parse(new TextDecoder().decode(model.spec?.value));
  spec.linux.cgroupsPath = spec.linux.cgroupsPath.replace(template, id);
  await client.containers.create({
    container: {
      id,
      image,
      runtime,
      snapshotter,
      snapshotKey: id,
      spec: anyJson(RUNTIME_SPEC_TYPE_URL, spec),
    },
  });
  const parent = JSON.parse(model.labels["hypercore.engine/chainId"]);
  const { mounts } = await client.snapshots.prepare({ snapshotter, key: id, parent });
  await client.tasks.create({ ...task, rootfs: mounts });
  Deno.kill((await client.tasks.start(task)).pid, "SIGKILL");
  await client.tasks.wait(task);
  await client.tasks.delete(task);
  await client.containers.delete({ id });
}
