import type { LiveAgent } from "../e2e/live_agent.ts";
import { killAndWait } from "../e2e/processes.ts";
import { residueOf } from "../e2e/residue.ts";
import { busyboxImage } from "../support/images.ts";
import { until } from "../support/until.ts";
import type { LocalResponse } from "../support/local_request.ts";
import { call, page, streamCall } from "./client.ts";
import { databaseLayers } from "./database_image.ts";
import { Databases } from "./databases.ts";
import { allEnded, BOOT_MS, IMAGE, Machines } from "./machines.ts";
import type { MixedBuilds } from "./mixed_builds.ts";
import { type Listed, type Model, nodeName, type NodeView, type Observation, type Page } from "./model.ts";
import type { Action, Size } from "./schedule.ts";

const CLUSTER = "cluster.services.api.ClusterService";
/** Time that a moved workload must run on its new node, milliseconds. Short, so that a round has many moves. */
const MIN_UPTIME_MS = 1_000;
const ADMIN = "hypercore.v1.ClusterAdminService";
const KEY_LABEL = "test-workload";
/** Timeout of requests that only read, seconds. */
const READ_S = 30;
/** Timeout of calls that change the cluster, seconds: a node that they need may be paused. */
const CHANGE_S = 60;
/** Interval at which a full disk is filled again, milliseconds. */
const REFILL_MS = 2_000;

/**
 * Program of each workload: serves its key and two random values, one that stays with the disk and one per
 * start. It waits while the disk is full.
 */
const SERVE = `#!/bin/sh
until [ -s /www/disk ] || cat /proc/sys/kernel/random/uuid >/www/disk; do sleep 1; done
until echo "$KEY $(cat /www/disk) $(cat /proc/sys/kernel/random/uuid)" >/www/index.html; do sleep 1; done
exec /bin/start
`;

export interface LabOptions {
  size: Size;
  builds?: MixedBuilds;
  /** Directory for logs and histories. */
  dir: string;
  log: (text: string) => void;
}

/** A cluster with workloads and databases, on which operations and faults are performed. */
export class Lab implements AsyncDisposable {
  readonly databases: Databases;
  readonly #machines: Machines;
  readonly #builds?: MixedBuilds;
  readonly #log: (text: string) => void;
  /** Failed spawns and stops to retry after the round, by workload key. */
  readonly #open = new Map<string, Action & { kind: "spawn" | "stop" }>();
  /** Indexes of the nodes whose agent is down or starting. */
  readonly #down = new Set<number>();
  /** Name of the node that was reinstalled in this round. */
  #destroyed?: string;

  private constructor(machines: Machines, readonly model: Model, { size, builds, dir, log }: LabOptions) {
    this.#machines = machines;
    this.#builds = builds;
    this.#log = log;
    this.databases = new Databases(machines, { count: size.databases, dir, log });
  }

  static async start(model: Model, options: LabOptions): Promise<Lab> {
    const image = busyboxImage({
      layers: [{ "bin/serve": { content: SERVE, mode: 0o755 } }, ...await databaseLayers()],
      config: { Cmd: ["/bin/serve"] },
      compression: "none",
    });
    const machines = await Machines.start({
      count: options.size.nodes,
      image,
      logDir: options.dir,
      agentOptions: (node) => ({ bundle: options.builds?.bundleOf(node) }),
    });
    return new Lab(machines, model, options);
  }

  /** Reports whether an action can be performed: the workload that it refers to must exist. */
  canDo(action: Action): boolean {
    return action.kind === "spawn" || !("workload" in action) || this.#id(action.workload) !== undefined;
  }

  /** Performs an action and waits for its end. Returns the outcome for the timeline. */
  async perform(action: Action): Promise<string> {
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
        return await this.#stream(action.via, "Drain", {
          node: nodeName(action.node),
          minUptimeMs: MIN_UPTIME_MS,
        });
      case "cordon":
        return await this.#call(action.via, `${ADMIN}/Cordon`, {
          node: nodeName(action.node),
          cordoned: true,
        });
      case "kill-workload":
      case "kill-shim":
        return await this.#kill(action);
      case "kill-containerd":
        return await this.#killContainerd(action.node);
      case "kill-agent":
      case "stop-agent":
      case "pause-agent":
        return await this.#takeDown(action);
      case "switch-build":
        return await this.#switchBuild(action.node);
      case "fill-disk":
        return await this.#fillDisk(action);
      case "power-off":
        return await this.#powerOff(action);
      case "reinstall":
        return await this.#reinstall(action);
      case "cut":
        return await this.#cut(action);
      default:
        return await this.databases.perform(action);
    }
  }

  /** Waits until every agent is ready, and uncordons all nodes. */
  async uncordon(): Promise<void> {
    await Promise.all(this.#machines.agents.map(async (agent, i) => {
      await until(`${agent.name} is ready`, () => agent.isReady());
      await this.#call(i, `${ADMIN}/Cordon`, { node: agent.name, cordoned: false });
    }));
  }

  /** Retries failed spawns and stops, as a client does, and declares a destroyed node lost if a database waits for that. */
  async retry(): Promise<void> {
    const lost = this.#destroyed;
    this.#destroyed = undefined;
    // A failover can be faster. The name then means only the new machine, which is alive.
    const isNeeded = () => this.databases.needOperator();
    if (lost !== undefined && await isNeeded()) await this.#declareLost(0, lost, isNeeded);
    for (const [key, action] of this.#open) {
      const outcome = action.kind === "spawn" ? await this.#spawn(action) : await this.#stopAgain(key);
      this.#log(`retry ${action.kind} ${key} → ${outcome}`);
    }
  }

  /** Returns each node's view of the cluster, and the running copies of each workload. */
  async observe(): Promise<Observation> {
    const { agents } = this.#machines;
    const ids = [...this.model.wanted.values()].map(({ id }) => id);
    const copies = new Map<string, string[]>();
    for (const agent of agents) {
      for (const id of new Set(agent.shimIds())) copies.set(id, [...copies.get(id) ?? [], agent.name]);
    }
    const others = this.databases.ids;
    for (const id of others) copies.delete(id);
    return { copies, views: await Promise.all(agents.map((agent) => view(agent, { ids, others }))) };
  }

  /** Stops every workload. */
  async stopAll(): Promise<void> {
    for (const workload of [...this.model.wanted.keys()]) {
      await this.#stop({ kind: "stop", workload, via: 0 });
    }
    await this.retry();
  }

  /**
   * Returns the resources of workloads by node, as JSON: containers, snapshots, leases, namespaces, cgroups
   * and so on.
   */
  async residue(): Promise<Record<string, string>> {
    const ids = [...this.model.stopped.values()];
    const all = await Promise.all(this.#machines.agents.map(async (agent) => {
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
    return pageOf(await this.#machines.ask(node, () => page(id), READ_S));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _machines = this.#machines;
    await this.databases[Symbol.asyncDispose]();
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
    const { status, text } = await this.#machines.ask(via, spawn, CHANGE_S);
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
    const runs = () => this.#machines.agents.some((agent) => agent.shimPids(id).length > 0);
    // Right after a partition, n1 may not know the workload yet.
    const outcome = await until(`n1 knows ${id}, or it has ended`, async () => {
      const outcome = await this.#call(0, `${CLUSTER}/Stop`, { id });
      return outcome.startsWith("404") && runs() ? undefined : outcome;
    });
    if (/^(200|404)/.test(outcome)) this.#open.delete(key);
    return outcome;
  }

  async #call(via: number, method: string, body: unknown): Promise<string> {
    const { status, text } = await this.#machines.ask(via, (agent) => call(agent, method, body), CHANGE_S);
    return `${status} ${text}`;
  }

  async #stream(via: number, method: string, body: unknown): Promise<string> {
    const request = (agent: LiveAgent) => streamCall(agent, `${ADMIN}/${method}`, body);
    const { status, text } = await this.#machines.ask(via, request, CHANGE_S);
    // Returns the end of the stream as text, without the binary frame headers.
    return `${status} ${text.replace(/[^ -~]+/g, " ").slice(-250)}`;
  }

  async #kill({ kind, workload }: Action & { workload: string }): Promise<string> {
    const id = this.#id(workload)!;
    const on = this.#machines.agents.filter((agent) => agent.shimPids(id).length > 0);
    for (const agent of on) {
      for (const pid of kind === "kill-shim" ? agent.shimPids(id) : agent.workloadPids(id)) {
        await killAndWait(pid);
      }
    }
    return `on ${on.map(({ name }) => name).join(", ") || "no node"}`;
  }

  async #killContainerd(node: number): Promise<string> {
    if (this.#down.has(node)) return "its agent is down";
    await killAndWait(this.#machines.agent(node)!.containerdPid);
    return "";
  }

  async #takeDown({ kind, node, forMs }: Action & { node: number; forMs: number }): Promise<string> {
    const agent = this.#machines.agent(node)!;
    if (kind === "pause-agent") {
      agent.signal("SIGSTOP");
      await pause(forMs);
      agent.signal("SIGCONT");
      return "resumed";
    }
    this.#down.add(node);
    await agent.end(kind === "kill-agent" ? "SIGKILL" : "SIGTERM");
    await pause(forMs);
    await agent.run({ deadlineMs: BOOT_MS });
    this.#down.delete(node);
    return "is back";
  }

  async #switchBuild(node: number): Promise<string> {
    const agent = this.#machines.agent(node)!;
    await agent.end("SIGTERM");
    const build = await this.#builds!.switch(node);
    await agent.run({ deadlineMs: BOOT_MS });
    return `runs the ${build} build`;
  }

  async #fillDisk({ node, forMs }: Action & { node: number; forMs: number }): Promise<string> {
    const disk = this.#machines.disk(node);
    // Again and again, because the agent makes room for itself.
    for (const endMs = performance.now() + forMs; performance.now() < endMs; await pause(REFILL_MS)) {
      await disk.fill();
    }
    await disk.free();
    return "has space again";
  }

  async #powerOff({ nodes, forMs }: Action & { kind: "power-off" }): Promise<string> {
    for (const node of nodes) this.#down.add(node);
    await this.#machines.powerOff(nodes);
    await allEnded(nodes.map(async (node, i) => {
      await pause(forMs[i]);
      this.#log(`${nodeName(node)} boots`);
      await this.#machines.powerOn(node);
      this.#down.delete(node);
    }));
    return "is back";
  }

  async #reinstall(
    { node, via, isRevokedFirst, isDeclaredLost, forMs }: Action & { kind: "reinstall" },
  ): Promise<string> {
    const machines = this.#machines;
    const revoke = async () => {
      await machines.insist(via, ["members", "revoke", nodeName(node)]);
      await machines.insist(via, ["members", "confirm", nodeName(node)]); // it may have loaded the image last
      this.#log(`${nodeName(node)} is revoked`);
    };
    this.#destroyed = nodeName(node);
    this.#down.add(node);
    await (isRevokedFirst ? revoke() : machines.powerOff([node]));
    await pause(forMs);
    if (isRevokedFirst) await machines.powerOff([node]);
    if (isDeclaredLost) await this.#declareLost(via, nodeName(node));
    else if (!isRevokedFirst) await revoke();
    const { join } = JSON.parse(await machines.insist(via, ["join-token", "create", "--json"]));
    await machines.install(node, join);
    this.#down.delete(node);
    return "has joined";
  }

  async #declareLost(via: number, node: string, isNeeded?: () => Promise<boolean>): Promise<void> {
    const text = await this.#machines.insist(via, ["node", "lost", node, "--yes"], isNeeded);
    this.#log(text.trim().replaceAll("\n", "; "));
    await this.#machines.insist(via, ["members", "confirm", node]);
  }

  async #cut({ nodes, way, forMs }: Action & { kind: "cut" }): Promise<string> {
    const others = this.#machines.indexes.filter((i) => !nodes.includes(i));
    const { lan } = this.#machines;
    if (way === "in") await lan.cut(others, nodes, { oneWay: true });
    else await lan.cut(nodes, others, { oneWay: way === "out" });
    await pause(forMs);
    await lan.heal();
    return "healed";
  }

  /** Returns the id of a workload by its key, or by the name of its database. */
  #id(key: string): string | undefined {
    return this.model.wanted.get(key)?.id ?? this.databases.idOf(key);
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

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
