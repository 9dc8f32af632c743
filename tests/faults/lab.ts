import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { IMAGE as POSTGRES_IMAGE } from "../e2e/support/postgres_table.ts";
import { commandLine, killAndWait } from "../e2e/support/processes.ts";
import { residueOf } from "../e2e/support/residue.ts";
import { busyboxImage } from "../support/images.ts";
import { until } from "../support/until.ts";
import { TestLan } from "../support/lan.ts";
import { localRequest, type LocalResponse } from "../support/local_request.ts";
import { postgresImage } from "../support/postgres.ts";
import { storageDaemonDir } from "../support/storage_daemon.ts";
import { call, page, streamCall } from "./client.ts";
import { databaseLayers } from "./database_image.ts";
import { IMAGE, Machines } from "./machines.ts";
import { signalAll } from "./mirrors/copies.ts";
import { type PathChoice, pathOf } from "./mirrors/paths.ts";
import type { MixedBuilds } from "./mixed_builds.ts";
import { type Listed, type Model, nodeName, type NodeView, type Observation, type Page } from "./model.ts";
import type { Action } from "./schedule.ts";
import type { ServiceName } from "./service.ts";
import { Services } from "./services.ts";
import { SingleWorker } from "./single_worker.ts";

const CLUSTER = "cluster.services.api.ClusterService";
/** Time that a moved workload must run on its new node, milliseconds. Short, so that a round has many moves. */
const MIN_UPTIME_MS = 1_000;
const ADMIN = "hypercore.v1.ClusterAdminService";
const KEY_LABEL = "test-workload";
/** Timeout of requests that only read, seconds. */
const READ_S = 30;
/** Timeout of calls that change the cluster, seconds: a node that they need may be paused. */
const CHANGE_S = 60;

/**
 * Program of each workload: serves its key and two random values, one that stays with the disk and one per
 * start. It waits while the disk is full.
 */
const SERVE = `#!/bin/sh
until [ -s /www/disk ] || cat /proc/sys/kernel/random/uuid >/www/disk; do sleep 1; done
until echo "$KEY $(cat /www/disk) $(cat /proc/sys/kernel/random/uuid)" >/www/index.html; do sleep 1; done
exec /bin/start
`;

/** The numbers of nodes (n1, n2, …) and of workloads of `spawn`, and the services. */
export interface Size {
  nodes: number;
  workloads: number;
  services: readonly ServiceName[];
}

export interface LabOptions {
  size: Size;
  builds?: MixedBuilds;
  /** The data path of mirrored volumes. By default the nodes have the machine's QEMU, and the path is not checked. */
  path?: PathChoice;
  /** Directory for logs and histories. */
  dir: string;
  log: (text: string) => void;
}

/** A cluster with workloads and services, on which actions are performed. */
export class Lab implements AsyncDisposable {
  readonly services: Services;
  readonly worker: SingleWorker;
  readonly machines: Machines;
  readonly builds?: MixedBuilds;
  readonly #log: (text: string) => void;
  /** Failed spawns and stops to retry after the round, by workload key. */
  readonly #open = new Map<string, Action & { kind: "spawn" | "stop" }>();
  /** Indexes of the nodes that may have been cordoned in this round. */
  readonly cordoned = new Set<number>();
  /** Name of the node that was reinstalled in this round. */
  destroyed?: string;

  private constructor(
    machines: Machines,
    readonly model: Model,
    { size, builds, path, dir, log }: LabOptions,
  ) {
    this.machines = machines;
    this.builds = builds;
    this.#log = log;
    this.services = new Services(machines, { names: size.services, path, dir, log });
    this.worker = new SingleWorker(machines, log);
  }

  static async start(model: Model, options: LabOptions): Promise<Lab> {
    const image = busyboxImage({
      layers: [{ "bin/serve": { content: SERVE, mode: 0o755 } }, ...await databaseLayers()],
      config: { Cmd: ["/bin/serve"] },
      compression: "none",
    });
    const { path } = options;
    const qemuDirs = path &&
      await Array.fromAsync(
        { length: options.size.nodes + 1 },
        (_, node) => storageDaemonDir(pathOf(node, path)),
      );
    const machines = await Machines.start({
      count: options.size.nodes,
      image,
      logDir: options.dir,
      // Random rounds need these, and always have PostgreSQL.
      ...options.size.services.includes("postgres") &&
        {
          otherImages: { [POSTGRES_IMAGE]: await postgresImage() },
          diskBytes: 2 ** 31,
          spareSlots: 1,
          hasSystemd: true,
        },
      agentOptions: (node) => ({ bundle: options.builds?.bundleOf(node), qemuDir: qemuDirs?.[node] }),
    });
    return new Lab(machines, model, options);
  }

  /** Reports whether an action can be performed: the workload that it refers to must exist. */
  canDo(action: Action): boolean {
    return action.kind === "spawn" || !("workload" in action) || this.#id(action.workload) !== undefined;
  }

  /** Performs an action and waits for its end. Returns the outcome for the timeline. */
  async perform(action: Exclude<Action, { kind: "fault" }>): Promise<string> {
    switch (action.kind) {
      case "spawn":
        return await this.#spawn(action);
      case "stop":
        return await this.#stop(action);
      case "move":
        return await this.#stream(action.via, "Move", {
          id: this.#id(action.workload),
          to: action.to === undefined ? "" : nodeName(action.to),
          minUptimeMs: MIN_UPTIME_MS,
        });
      case "drain":
        this.cordoned.add(action.node);
        this.services.draining(action.node);
        return await this.#stream(action.via, "Drain", {
          node: nodeName(action.node),
          minUptimeMs: MIN_UPTIME_MS,
        });
      case "cordon":
        this.cordoned.add(action.node);
        return await this.#call(action.via, `${ADMIN}/Cordon`, {
          node: nodeName(action.node),
          cordoned: true,
        });
      case "kill-workload":
      case "kill-shim":
        return await this.#kill(action);
      case "kill-containerd":
        return this.#killContainerd(action.node);
      default:
        return await this.services.perform(action);
    }
  }

  /** Waits until every agent is ready, and uncordons all nodes. */
  async uncordon(): Promise<void> {
    await Promise.all(this.machines.agents.map(async (agent, i) => {
      await until(`${agent.name} is ready`, () => agent.isReady());
      await this.#call(this.machines.indexes[i], `${ADMIN}/Cordon`, { node: agent.name, cordoned: false });
    }));
    this.cordoned.clear();
  }

  /** Retries failed spawns and stops, as a client does, and declares a destroyed node lost if a database waits for that. */
  async retry(): Promise<void> {
    const lost = this.destroyed;
    this.destroyed = undefined;
    // A failover can be faster. The name then means only the new machine, which is alive.
    const isNeeded = () => this.services.needOperator();
    if (lost !== undefined && await isNeeded()) {
      await this.declareLost(this.machines.indexes[0], lost, isNeeded);
    }
    for (const [key, action] of this.#open) {
      const outcome = action.kind === "spawn" ? await this.#spawn(action) : await this.#stopAgain(key);
      this.#log(`retry ${action.kind} ${key} → ${outcome}`);
    }
  }

  /** Runs `node lost` until it succeeds or is no longer needed. */
  async declareLost(via: number, node: string, isNeeded?: () => Promise<boolean>): Promise<void> {
    const text = await this.machines.insist(via, ["node", "lost", node, "--yes"], isNeeded);
    this.#log(text.trim().replaceAll("\n", "; "));
    await this.machines.insist(via, ["node", "confirm", node]);
  }

  /** Returns each node's view of the cluster, and the running copies of each workload. */
  async observe(): Promise<Observation> {
    const { agents } = this.machines;
    const ids = [...this.model.wanted.values()].map(({ id }) => id);
    const copies = new Map<string, string[]>();
    for (const agent of agents) {
      for (const id of new Set(agent.shimIds())) copies.set(id, [...copies.get(id) ?? [], agent.name]);
    }
    const others = this.services.ids.concat(this.worker.id ?? []);
    for (const id of others) copies.delete(id);
    return { copies, views: await Promise.all(agents.map((agent) => view(agent, { ids, others }))) };
  }

  /** Stops every workload. */
  async stopAll(): Promise<void> {
    for (const workload of [...this.model.wanted.keys()]) {
      await this.#stop({ kind: "stop", workload, via: this.machines.indexes[0] });
    }
    await this.retry();
    await this.worker.remove();
  }

  /**
   * Returns the resources of workloads by node, as JSON: containers, snapshots, leases, namespaces, cgroups
   * and so on.
   */
  async residue(): Promise<Record<string, string>> {
    const ids = [...this.model.stopped.values()].concat(this.worker.id ?? []);
    const all = await Promise.all(this.machines.agents.map(async (agent) => {
      const { agentFds: _, containerdFds: __, snapshots, ...rest } = await residueOf(agent, ids);
      // The disks of replaced copies are kept for a day, by design.
      const others = [snapshots].flat().filter((name) => !String(name).startsWith("hypercore-kept-"));
      // A node that was reinstalled has another subnet, so addresses are compared within it.
      const rules = [rest.rules].flat().map((rule) => String(rule).replace(/^(\d+\.){3}/, "."));
      return [agent.name, JSON.stringify({ ...rest, rules, snapshots: others })];
    }));
    return Object.fromEntries(all);
  }

  /** Returns a workload's page through a node's proxy, or the status and body of another response. */
  async page(node: number, id: string): Promise<Page | string> {
    const request = { ...page(id), address: TestLan.address(node), timeoutMs: READ_S * 1_000 };
    return pageOf(await localRequest(this.machines.outside, request));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _machines = this.machines;
    this.worker[Symbol.dispose]();
    await this.services[Symbol.asyncDispose]();
  }

  async #spawn(action: Action & { kind: "spawn" }): Promise<string> {
    const { workload: key, via, name = "", isRetryable } = action;
    const request = {
      imageRef: IMAGE,
      memory: 64,
      milliCpus: 100,
      ports: { 8080: 8080 },
      env: [`KEY=${key}`],
      labels: { [KEY_LABEL]: key },
      name,
      requestId: isRetryable ? key : "",
    };
    const spawn = (agent: LiveAgent) => call(agent, `${CLUSTER}/Spawn`, request);
    const { status, text } = await this.machines.ask(via, spawn, CHANGE_S);
    if (status === 200) {
      const { id, node } = JSON.parse(text);
      this.model.spawned(key, id);
      this.#open.delete(key);
      return `${id} on ${node}`;
    }
    const isRefused = /belongs to/.test(text);
    if (isRetryable && !isRefused) this.#open.set(key, action);
    else this.#open.delete(key);
    // Without a request id the client cannot retry, and never learns whether the workload exists.
    if (!isRefused && !isRetryable) this.model.uncertain.add(key);
    return `${status} ${text}`;
  }

  async #stop(action: Action & { kind: "stop" }): Promise<string> {
    const id = this.#id(action.workload)!;
    this.model.stopping(action.workload);
    const outcome = await this.#call(action.via, `${CLUSTER}/Stop`, { id });
    if (!outcome.startsWith("200")) this.#open.set(action.workload, action);
    return outcome;
  }

  async #stopAgain(key: string): Promise<string> {
    const id = this.model.stopped.get(key)!;
    const runs = () => this.machines.agents.some((agent) => agent.shimPids(id).length > 0);
    // Right after a partition, the node may not know the workload yet.
    const outcome = await until(`the first node knows ${id}, or it has ended`, async () => {
      const outcome = await this.#call(this.machines.indexes[0], `${CLUSTER}/Stop`, { id });
      return outcome.startsWith("404") && runs() ? undefined : outcome;
    });
    if (/^(200|404)/.test(outcome)) this.#open.delete(key);
    return outcome;
  }

  async #call(via: number, method: string, body: unknown): Promise<string> {
    const { status, text } = await this.machines.ask(via, (agent) => call(agent, method, body), CHANGE_S);
    return `${status} ${text}`;
  }

  async #stream(via: number, method: string, body: unknown): Promise<string> {
    const request = (agent: LiveAgent) => streamCall(agent, `${ADMIN}/${method}`, body);
    const { status, text } = await this.machines.ask(via, request, CHANGE_S);
    // Returns the end of the stream as text, without the binary frame headers.
    return `${status} ${text.replace(/[^ -~]+/g, " ").slice(-250)}`;
  }

  async #kill({ kind, workload }: Action & { workload: string }): Promise<string> {
    const id = this.#id(workload)!;
    const service = this.services.find(workload);
    if (service !== undefined) service.isKilled = true;
    const on = this.machines.agents.filter((agent) => agent.shimPids(id).length > 0);
    for (const agent of on) {
      for (const pid of kind === "kill-shim" ? agent.shimPids(id) : agent.workloadPids(id)) {
        await killAndWait(pid);
      }
    }
    return `on ${on.map(({ name }) => name).join(", ") || "no node"}`;
  }

  #killContainerd(node: number): string {
    const agent = this.machines.agent(node);
    if (agent === undefined || !this.machines.hasStarted(node)) return "its agent is down";
    // Without a wait for its end, which a hanging disk delays.
    signalAll(
      [agent.containerdPid].filter((pid) => commandLine(pid).join().includes(agent.dataDir)),
      "SIGKILL",
    );
    return "";
  }

  /** Returns the id of a workload by its key, or by the name of its service. */
  #id(key: string): string | undefined {
    return this.model.wanted.get(key)?.id ?? this.services.find(key)?.ids[0];
  }
}

/** Returns a node's view, with the pages of the workloads `ids`, and without the workloads `others`. */
async function view(
  agent: LiveAgent,
  { ids, others }: Record<"ids" | "others", readonly string[]>,
): Promise<NodeView> {
  const [members, list, ...pages] = await Array.fromAsync(
    [call(agent, `${ADMIN}/Members`, {}), call(agent, `${CLUSTER}/List`, {}), ...ids.map(page)],
    (request) => agent.request({ ...request, timeoutMs: READ_S * 1_000 }),
  );
  return {
    node: agent.name,
    alive: parsed(members).members?.filter(({ status }: { status: string }) => status === "alive")
      .map(({ name }: { name: string }) => name) ?? [],
    list: (parsed(list).states ?? []).flatMap(listed).filter(({ id }: Listed) => !others.includes(id)),
    pages: new Map(ids.map((id, i) => [id, pageOf(pages[i])])),
  };
}

// deno-lint-ignore no-explicit-any
function parsed({ status, text }: LocalResponse): any {
  return status === 200 ? JSON.parse(text) : {};
}

// deno-lint-ignore no-explicit-any
function listed({ node, workloads = [] }: any): Listed[] {
  // deno-lint-ignore no-explicit-any
  return workloads.map(({ id, status, generation, url, sourceRequest }: any) => ({
    key: sourceRequest?.labels?.[KEY_LABEL] ?? "",
    id,
    name: sourceRequest?.name ?? "",
    node: node.name,
    status,
    generation: Number(generation),
    url,
  }));
}

function pageOf({ status, text }: LocalResponse): Page | string {
  const words = text.trim().split(" ");
  if (status !== 200 || words.length !== 3) return `${status} ${text.trim()}`;
  const [key, disk, boot] = words;
  return { key, disk, boot };
}
