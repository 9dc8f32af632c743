import { create, fromBinary } from "@bufbuild/protobuf";
import { AnySchema } from "@bufbuild/protobuf/wkt";
import { OptionsSchema } from "../../../proto/gen/containerd/runc/v1/options_pb.ts";
import type { ContainerdClient } from "../../../runtime/containerd/client.ts";
import {
  CniDriver,
  type CniPlugin,
  type CniResult,
  ipamPlugin,
  vethLink,
} from "../../../runtime/network/cni.ts";
import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";

const SNAPSHOTTER = "overlayfs";
const NETWORK = "floor";
const SIGKILL = 9;
const COMMAND_TIMEOUT_MS = 30_000;

/** Resolves once the web server of a container responds. */
export async function serves(address: string): Promise<void> {
  for (;;) {
    try {
      return void await (await fetch(`http://${address}:8080/`)).text();
    } catch (error) {
      if (!(error instanceof TypeError)) throw error; // refused, or the response was cut
      await new Promise((resolve) => setTimeout(resolve, 1));
    }
  }
}

/** Runs one step of a start. */
type RunStep = <T>(name: string, work: () => Promise<T>) => Promise<T>;

export interface FloorOptions {
  client: ContainerdClient;
  cniPath: readonly string[];
  /** Scratch directory for leases and logs. */
  dir: string;
  /** Id of a container of the engine whose image, runtime and spec are reused. */
  template: string;
}

/** A running container of {@linkcode Floor}. */
export interface FloorContainer {
  key: string;
  netnsPath: string;
  result?: CniResult;
}

/**
 * Starts and removes a container with the minimum of sequential containerd and CNI calls: the baseline for
 * the engine's overhead.
 */
export class Floor {
  readonly #options: FloorOptions;
  readonly #cni: CniDriver;
  readonly #run: RunCommand = runCommand;
  readonly #plugins: CniPlugin[];

  constructor(options: FloorOptions) {
    this.#options = options;
    this.#cni = new CniDriver({ cniPath: options.cniPath, run: this.#run });
    // ptp calls the IPAM plugin and creates the veth pair.
    const ipam = ipamPlugin({ subnet: parseSubnet("192.168.128.0/24"), ipamDir: `${options.dir}/ipam` });
    this.#plugins = [{ ...ipam, type: "ptp" }];
  }

  /** Returns the milliseconds per step until the process runs; the container is removed afterwards. */
  async cycle(id: string): Promise<Record<string, number>> {
    const { client } = this.#options;
    const { steps, createTask, ...container } = await this.start(id);
    const address = vethLink(container.result!)!.address;
    await serves(address);
    await this.#kill(container.key);
    const diedMs = performance.now();
    await client.tasks.delete({ containerId: container.key });
    await createTask();
    await serves(address);
    const servedMs = performance.now();
    await this.remove(container);
    return { ...steps, restart: servedMs - diedMs, stop: performance.now() - servedMs };
  }

  /** Starts a container. Returns it with the milliseconds per step, and a function that creates and starts its task again. */
  async start(
    id: string,
  ): Promise<FloorContainer & { steps: Record<string, number>; createTask: () => Promise<void> }> {
    const { client, dir, template } = this.#options;
    const model = (await client.containers.get({ id: template })).container!;
    const parent = JSON.parse(model.labels["hypercore.engine/chainId"]);
    const text = new TextDecoder().decode(model.spec!.value);
    const key = `floor-${id}`;
    const steps: Record<string, number> = {};
    const timed: RunStep = async (name, work) => {
      const beganMs = performance.now();
      const result = await work();
      steps[name] = performance.now() - beganMs;
      return result;
    };
    const beganMs = performance.now();
    const labels = { "containerd.io/gc.root": "true" };
    const { mounts } = await timed(
      "Snapshots.Prepare",
      () => client.snapshots.prepare({ snapshotter: SNAPSHOTTER, key, parent, labels }),
    );
    const { netnsPath, result } = await this.#connect(key, timed);
    await timed("Containers.Create", async () => {
      const spec = JSON.parse(text);
      spec.linux.cgroupsPath = spec.linux.cgroupsPath.replace(template, key);
      const network = spec.linux.namespaces.find((namespace: { type: string }) =>
        namespace.type === "network"
      );
      network.path = netnsPath;
      await client.containers.create({
        container: {
          id: key,
          image: model.image,
          snapshotter: SNAPSHOTTER,
          snapshotKey: key,
          runtime: model.runtime,
          spec: create(AnySchema, {
            typeUrl: model.spec!.typeUrl,
            value: new TextEncoder().encode(JSON.stringify(spec)),
          }),
        },
      });
    });
    const stdout = `file://${dir}/${key}.log`;
    const createTask = async () => {
      const task = { containerId: key, rootfs: mounts, stdout, stderr: stdout };
      await timed("Tasks.Create", () => client.tasks.create(task));
      await timed("Tasks.Start", () => client.tasks.start({ containerId: key }));
    };
    await createTask();
    return { key, netnsPath, result, steps: { ...steps, spawn: performance.now() - beganMs }, createTask };
  }

  /**
   * Returns a function that starts a container with `ctr run`, after the same CNI calls as {@linkcode start}. The container has the
   * template's runtime, limits and seccomp profile.
   */
  async ctrRunner(): Promise<(id: string) => Promise<FloorContainer>> {
    const { client, dir, template } = this.#options;
    const model = (await client.containers.get({ id: template })).container!;
    const { seccomp, resources: { cpu, memory } } =
      JSON.parse(new TextDecoder().decode(model.spec!.value)).linux;
    const { binaryName, root } = fromBinary(OptionsSchema, model.runtime!.options!.value);
    await Deno.writeTextFile(`${dir}/seccomp.json`, JSON.stringify(seccomp));
    return async (id) => {
      const key = `floor-${id}`;
      const network = await this.#connect(key, (_name, work) => work());
      await this.#command("ctr", [
        ...["--address", client.socket, "--namespace", client.namespace, "run", "--detach"],
        ...["--runc-binary", binaryName || "runc", "--runc-root", root],
        ...["--with-ns", `network:${network.netnsPath}`, "--log-uri", `file://${dir}/${key}.log`],
        ...["--cpus", `${cpu.quota / cpu.period}`, "--memory-limit", `${memory.limit}`],
        ...["--seccomp", "--seccomp-profile", `${dir}/seccomp.json`, model.image, key],
      ]);
      return network;
    };
  }

  /** Stops and removes a container. */
  async remove({ key, netnsPath, result }: FloorContainer): Promise<void> {
    const { client, dir } = this.#options;
    await this.#kill(key);
    await client.tasks.delete({ containerId: key });
    for (const plugin of this.#plugins.toReversed()) {
      await this.#call("DEL", plugin, { key, netnsPath, ifName: "eth0", prevResult: result });
    }
    await this.#command("ip", ["netns", "delete", key]);
    await client.snapshots.remove({ snapshotter: SNAPSHOTTER, key });
    await client.containers.delete({ id: key });
    await Deno.remove(`${dir}/${key}.log`);
  }

  /** Creates the network of a container. */
  async #connect(key: string, step: RunStep): Promise<FloorContainer> {
    const netnsPath = `/run/netns/${key}`;
    await step("ip netns add", () => this.#command("ip", ["netns", "add", key]));
    await step(
      "CNI loopback",
      () => this.#call("ADD", { type: "loopback" }, { key, netnsPath, ifName: "lo" }),
    );
    let result: CniResult | undefined;
    for (const plugin of this.#plugins) {
      const target = { key, netnsPath, ifName: "eth0", prevResult: result };
      result = await step(`CNI ${plugin.type}`, () => this.#call("ADD", plugin, target));
    }
    return { key, netnsPath, result };
  }

  async #kill(key: string): Promise<void> {
    const { tasks } = this.#options.client;
    const ended = tasks.wait({ containerId: key });
    await tasks.kill({ containerId: key, signal: SIGKILL });
    await ended;
  }

  #call(
    verb: "ADD" | "DEL",
    plugin: CniPlugin,
    target: { key: string; netnsPath: string; ifName: string; prevResult?: CniResult },
  ): Promise<CniResult | undefined> {
    const { key, ...rest } = target;
    return this.#cni.call({ verb, network: NETWORK, plugin, containerId: key, ...rest });
  }

  async #command(program: string, args: string[]): Promise<void> {
    const { code, stderr } = await this.#run({ program, args, timeoutMs: COMMAND_TIMEOUT_MS });
    if (code !== 0) throw new Error(`Cannot run "${program} ${args.join(" ")}": ${stderr}`);
  }
}
