import { setTimeout } from "node:timers/promises";
import { TestLan } from "../support/lan.ts";
import { call } from "./client.ts";
import { DATABASE_COMMAND } from "./database_image.ts";
import { checkHistory, type Command, type History, time, type Write } from "./history.ts";
import { IMAGE, type Machines } from "./machines.ts";
import { nodeName, type Violation } from "./model.ts";
import { type DatabaseAction, databaseName } from "./schedule.ts";
import type { Attempt, Targets } from "./writers.ts";

const WRITERS = new URL("./writers.ts", import.meta.url).pathname;
const FIRST_PORT = 9_001;
/** Interval at which the announcements of restores are read, milliseconds. */
const WATCH_MS = 2_000;
/** Timeout of requests that only read, seconds. */
const READ_S = 10;

/** An application in the response of `AppService/List`, whose JSON omits zeros. */
interface Listed {
  name: string;
  revision?: string;
  status: string;
  problem?: string;
  services?: {
    name: string;
    replicas?: number;
    ready?: number;
    workloadIds?: string[];
    volumes?: Record<string, string>;
    restoredAtMs?: Record<string, string>;
  }[];
}

/** A volume in the output of `volume list --json`. */
interface ListedVolume {
  name: string;
  /** Empty if only its backups exist. */
  node: string;
  problem?: string;
  backups: { at: string }[];
}

/** An application with one database, and what is known of it. */
class Database {
  readonly name: string;
  readonly volumes: readonly string[];
  /** Whether another node continues with its backup when its own has failed. Otherwise it waits. */
  readonly failsOver: boolean;
  readonly history: History = { writes: [], announcements: [], restores: [], removals: [] };
  /** Outcome of the latest write through each node. */
  readonly outcomes: (Write | string | undefined)[] = [];
  /** Whether the operator may have stopped or removed it in this round. Only then it need not return by itself. */
  mayBeOff = true;
  /** Index of its node when it was last seen. */
  node = 0;
  /** Ids of its workloads when it was last seen. */
  ids: readonly string[] = [];
  /** Names of its volumes in the Compose file. It shares the second one with another service. */
  readonly #folders: readonly string[];
  #version = 0;

  constructor(readonly index: number) {
    this.name = databaseName(index);
    this.#folders = index % 4 >= 2 ? ["data", "copy"] : ["data"];
    this.volumes = this.#folders.map((folder) => `${this.name}_${folder}`);
    this.failsOver = index % 2 === 0;
  }

  /** Writes the Compose file of a new version, and returns the command that deploys it. */
  deploy(dir: string, { isBroken = false } = {}): string[] {
    const db = {
      image: IMAGE,
      command: isBroken ? ["false"] : [...DATABASE_COMMAND, ...this.#folders.map((folder) => `/${folder}`)],
      environment: { VERSION: `${++this.#version}` },
      ports: [{ published: FIRST_PORT + this.index, target: 8080, app_protocol: "http" }],
      volumes: this.#folders.map((folder) => `${folder}:/${folder}`),
      mem_limit: "64m",
      // Checks are rare once it is healthy, because each costs more CPU time than a hundred writes.
      healthcheck: {
        test: "wget -qO- http://127.0.0.1:8080/",
        ...{ interval: "1m", timeout: "1m", start_period: "1m", start_interval: "1s" },
      },
      "x-hypercore": { backup: { every: "4m", stores: 2, ...this.failsOver && { restore_after: "1s" } } },
    };
    const reader = {
      image: IMAGE,
      volumes: ["copy:/www:ro"],
      mem_limit: "64m",
      command: ["/bin/start"],
      healthcheck: { ...db.healthcheck, test: "true" },
    };
    const services = { db, ...this.#folders.length > 1 && { reader } };
    const volumes = Object.fromEntries(this.#folders.map((folder) => [folder, {}]));
    const file = `${dir}/${this.name}-${this.#version}.yaml`;
    Deno.writeTextFileSync(file, JSON.stringify({ services, volumes }));
    return ["deploy", "--file", file, "--project-name", this.name];
  }
}

/** The databases of a fault run: their clients, their operator, and the checks of their histories and of what nodes report. */
export class Databases implements AsyncDisposable {
  readonly #machines: Machines;
  readonly #dir: string;
  readonly #log: (text: string) => void;
  readonly #all: readonly Database[];
  readonly #writers: Deno.ChildProcess;
  readonly #closing = new AbortController();
  readonly #running: Promise<unknown>;

  /** Starts the clients. {@linkcode check} deploys the databases. `dir` is for their Compose files and histories. */
  constructor(
    machines: Machines,
    { count, dir, log }: { count: number; dir: string; log: (text: string) => void },
  ) {
    this.#machines = machines;
    this.#dir = dir;
    this.#log = log;
    this.#all = Array.from({ length: count }, (_, index) => new Database(index));
    const targets: Targets = {
      databases: this.#all.map(({ name, index }) => ({
        host: `${name}.example.com`,
        port: FIRST_PORT + index,
      })),
      nodes: machines.indexes.map(TestLan.address),
    };
    const args = ["run", "-A", "--no-config", "--no-check", WRITERS, JSON.stringify(targets)];
    this.#writers = machines.lan.hosts.at(-1)!.spawn(Deno.execPath(), args, {
      stdin: "null",
      stdout: "piped",
    });
    this.#running = Promise.all([this.#record(), this.#watch()]);
  }

  /** Indexes of the nodes that had the databases at the last check. */
  get nodes(): number[] {
    return this.#all.map(({ node }) => node);
  }

  /** Ids of the databases' workloads at the last check. */
  get ids(): string[] {
    return this.#all.flatMap(({ ids }) => ids);
  }

  /** Numbers of confirmed writes, and of announced restores. */
  get totals(): { writes: number; restores: number } {
    return {
      writes: this.#all.reduce((sum, { history }) => sum + history.writes.length, 0),
      restores: this.#all.reduce((sum, { history }) => sum + history.announcements.length, 0),
    };
  }

  /** Returns the id of a database's workload at the last check; undefined for another name. */
  idOf(name: string): string | undefined {
    return this.#all.find((each) => each.name === name)?.ids[0];
  }

  /** Performs an operation and waits for its end. Returns the outcome for the timeline. */
  async perform(action: DatabaseAction): Promise<string> {
    const database = this.#all[action.database];
    const { name, history } = database;
    const run = (...args: string[]) => this.#run(action.via, args);
    switch (action.kind) {
      case "deploy":
        return await run(...database.deploy(this.#dir, action));
      case "rollback":
        // The revision before may have no replica.
        database.mayBeOff = true;
        return await run("rollback", name);
      case "restart":
        return await run("restart", name);
      case "scale":
        database.mayBeOff = true;
        return `${await run("scale", `${name}/db=0`)}; ${await run("scale", `${name}/db=1`)}`;
      case "move-database":
        return await run(
          "move",
          `${name}/db`,
          ...action.to === undefined ? [] : ["--to", nodeName(action.to)],
        );
      case "backup":
        return await run("backup", name);
      case "restore":
        return await this.#restore(database, action);
      case "remove": {
        database.mayBeOff = true;
        const removal: Command = { beganMs: Date.now() };
        if (action.withVolumes) history.removals.push(removal);
        const outcome = await run("remove", name, ...action.withVolumes ? ["--volumes"] : []);
        if (outcome.startsWith("0 ")) removal.confirmedMs = Date.now();
        return `${outcome}; ${await run(...database.deploy(this.#dir))}`;
      }
    }
  }

  /** Reports whether a volume is out of reach and will not fail over: it is not meant to, or its database may be stopped. */
  async needOperator(): Promise<boolean> {
    const waiting = this.#all.filter(({ failsOver, mayBeOff }) => !failsOver || mayBeOff).flatMap((
      { volumes },
    ) => volumes);
    return (await this.#volumes(0)).some(({ name, node, problem }) =>
      node && problem && waiting.includes(name)
    );
  }

  /**
   * Returns why the databases have not converged: each must have one process, which has confirmed a write through each node since
   * `sinceMs`, and each node must report just that. Deploys those again that the operator has left stopped.
   */
  async check(sinceMs: number): Promise<Violation[]> {
    const views = await Promise.all(this.#machines.indexes.map((node) => this.#list(node)));
    const shims = this.#machines.agents.map((agent) => agent.shimIds());
    const found = await Promise.all(this.#all.map(async (database) => {
      const listed = views.map((view) => view.find(({ name }) => name === database.name));
      const isOff = (each?: Listed) =>
        each === undefined ||
        !["rolling out", "removing"].includes(each.status) &&
          !(each.revision && each.services?.every((s) => s.replicas));
      if (database.mayBeOff && listed.every(isOff)) {
        this.#log(`deploy ${database.name} again → ${await this.#run(0, database.deploy(this.#dir))}`);
        return `${database.name} was off`;
      }
      return findFalseReport(database, { listed, shims }) ?? findSilence(database, sinceMs) ?? [];
    }));
    return found.flat().map((text) => ({ rule: "of volumes", text }));
  }

  /** Returns the violations of the histories. */
  checkHistories(): Violation[] {
    return this.#all.flatMap(({ name, history }) =>
      checkHistory(history).map((text) => ({ rule: "of volumes", text: `${name}: ${text}`, isFinal: true }))
    );
  }

  /**
   * Ends a round after {@linkcode check} has passed, and returns the violations of the histories. Then acknowledges restores, removes
   * the copies that were set aside, and makes sure that each database has a backup, because the next round may destroy its disk.
   */
  async settle(): Promise<Violation[]> {
    const found = this.checkHistories();
    if (found.length > 0) return found;
    const listed = await this.#volumes(0);
    for (const database of this.#all) {
      const { volumes, history, node } = database;
      for (const command of [...history.restores, ...history.removals]) command.settledMs ??= Date.now();
      database.mayBeOff = false;
      if (history.restoredAsOfMs !== undefined) {
        await this.#machines.insist(node, ["acknowledge", database.name]);
        history.restoredAsOfMs = undefined;
      }
      if (listed.some(({ name, node, backups }) => volumes.includes(name) && node && backups.length === 0)) {
        await this.#machines.insist(node, ["backup", database.name]);
      }
    }
    for (const { name, node } of listed.filter(({ name, node }) => node && /-\d{8}-\d{6}$/.test(name))) {
      this.#log(`${node} has set ${name} aside`);
      await this.#machines.insist(0, ["volume", "remove", name, "--node", node]);
    }
    return [];
  }

  /** Removes the applications with their volumes. */
  async removeAll(): Promise<void> {
    for (const { name } of this.#all) await this.#machines.insist(0, ["remove", name, "--volumes"]);
  }

  /** Writes each history to a file, and what the nodes report now. */
  async save(): Promise<void> {
    for (const { name, history } of this.#all) {
      await Deno.writeTextFile(`${this.#dir}/${name}-history.json`, JSON.stringify(history));
    }
    const commands = [
      ["members"],
      ["list", "--json"],
      ["volume", "list"],
      ...this.#all.map(({ name }) => ["apps", name]),
    ];
    await Promise.all(this.#machines.indexes.map(async (node) => {
      const outcomes = await Promise.all(commands.map((args) => this.#machines.cli(node, args)));
      const text = outcomes.map(({ out, err }, i) => `$ ${commands[i].join(" ")}\n${out}${err}`).join("\n");
      await Deno.writeTextFile(`${this.#dir}/${nodeName(node)}.txt`, text);
    }));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    this.#writers.kill("SIGKILL");
    await this.#running;
  }

  async #restore(
    { name, history }: Database,
    { via, isOlder }: { via: number; isOlder: boolean },
  ): Promise<string> {
    const { code, out } = await this.#machines.cli(via, ["backups", name, "--json"]);
    const at: string | undefined = code === 0 && isOlder ? JSON.parse(out).at(-2)?.at : undefined;
    history.restores.push({ beganMs: Date.now() });
    const outcome = await this.#run(via, ["restore", name, ...at === undefined ? [] : ["--at", at]]);
    // Another restore may replace the announcement at once.
    await this.#list(via);
    return outcome;
  }

  /** Runs a command. Returns its exit code and the end of its output. */
  async #run(via: number, args: readonly string[]): Promise<string> {
    const { code, out, err } = await this.#machines.cli(via, args);
    return `${code} ${(code === 0 ? out : err).replace(/\s+/g, " ").trim().slice(-400)}`;
  }

  async #volumes(via: number): Promise<ListedVolume[]> {
    return JSON.parse(await this.#machines.insist(via, ["volume", "list", "--json"]));
  }

  /** Returns the applications as a node lists them, and adds the restores that it announces to the histories. */
  async #list(node: number): Promise<Listed[]> {
    const list = "hypercore.v1.AppService/List";
    const { status, text } = await this.#machines.ask(node, (agent) => call(agent, list, {}), READ_S);
    const all: Listed[] = status === 200 ? JSON.parse(text).applications ?? [] : [];
    for (const { name, history: { announcements } } of this.#all) {
      for (const asOfMs of restoreTimes(all.find((each) => each.name === name))) {
        const known = announcements.find((each) => each.asOfMs === asOfMs);
        if (known !== undefined) known.seenMs = Date.now();
        else {
          announcements.push({ asOfMs, seenMs: Date.now() });
          this.#log(`${nodeName(node)} announces that ${name} is restored as of ${time(asOfMs)}`);
        }
      }
    }
    return all;
  }

  /** Asks the nodes in turns, so that a restore is known even if another one follows in the same round. */
  async #watch(): Promise<void> {
    const { signal } = this.#closing;
    const asking = new Map<number, Promise<unknown>>();
    for (let turn = 0; await setTimeout(WATCH_MS, true, { signal }).catch(() => false); turn++) {
      const node = turn % this.#machines.indexes.length;
      // The next check reports a node that does not answer.
      if (!asking.has(node)) {
        asking.set(
          node,
          this.#list(node).catch(() => {}).then(() => asking.delete(node)),
        );
      }
    }
    await Promise.all(asking.values());
  }

  async #record(): Promise<void> {
    let rest = "";
    for await (const part of this.#writers.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + part).split("\n");
      rest = lines.pop()!;
      for (const line of lines) {
        const { database, node, outcome }: Attempt = JSON.parse(line);
        const { name, history, outcomes } = this.#all[database];
        outcomes[node] = outcome;
        if (typeof outcome === "string") continue;
        history.writes.push(outcome);
        if (outcome.logs) this.#log(`${name} answers as ${outcome.process}, with ${outcome.length} values`);
      }
    }
  }
}

/** Returns what a node reports wrongly or has not reached yet. `shims` has the ids of the workloads that run on each node. */
function findFalseReport(
  database: Database,
  { listed, shims }: { listed: readonly (Listed | undefined)[]; shims: readonly string[][] },
): string | undefined {
  const { name, volumes, history } = database;
  const [first] = listed;
  const summary = (each?: Listed) => {
    const services = each?.services?.map(({ ready = 0, replicas = 0, workloadIds = [] }) =>
      `${ready}/${replicas} ${workloadIds}`
    );
    return each &&
      `revision ${each.revision} ${each.status} ${services} ${restoreTimes(each).map(time)}`.trim();
  };
  const other = listed.findIndex((each) => summary(each) !== summary(first));
  if (other >= 0) {
    return `n1 lists ${name} as ${summary(first)}, ${nodeName(other)} as ${summary(listed[other])}`;
  }
  // After a failed update, the revision before it serves.
  const isReady = first?.status === "running" &&
    first?.services?.every((s) => s.ready);
  if (!isReady) return `${name} is ${summary(first)} ${first?.problem ?? ""}`;
  database.ids = first!.services!.flatMap(({ workloadIds = [] }) => workloadIds);
  database.node = Math.max(0, shims.findIndex((ids) => ids.includes(database.ids[0])));
  for (const id of database.ids) {
    const nodes = shims.flatMap((ids, node) => ids.includes(id) ? nodeName(node) : []).join();
    if (nodes !== nodeName(database.node)) return `${name} is listed as ready, and ${id} runs on [${nodes}]`;
  }
  for (const [node, each] of listed.entries()) {
    const holders = Object.assign({}, ...each!.services!.map(({ volumes }) => volumes));
    const volume = volumes.find((volume) => holders[volume] !== nodeName(database.node));
    if (volume === undefined) continue;
    return `${name} runs on ${nodeName(database.node)}; ${nodeName(node)} lists ${volume} on ${
      holders[volume]
    }`;
  }
  const times = restoreTimes(first);
  if (times.length > 1) return `the volumes of ${name} are restored as of ${times.map(time).join(" and ")}`;
  history.restoredAsOfMs = times[0];
}

/** Returns through which node the database's latest process has not confirmed a write since a time. */
function findSilence({ name, outcomes, ids, history }: Database, sinceMs: number): string | undefined {
  const process = history.writes.at(-1)?.process;
  if (!ids.some((id) => process?.startsWith(id))) {
    return `${name} was last served by ${process}: ${outcomes[0]}`;
  }
  for (const [node, outcome] of outcomes.entries()) {
    if (typeof outcome === "object" && outcome.sentMs >= sinceMs && outcome.process === process) continue;
    return `${name} confirms nothing through ${nodeName(node)}${
      typeof outcome === "string" ? `: ${outcome}` : ""
    }`;
  }
}

function restoreTimes(listed: Listed | undefined): number[] {
  const times = listed?.services?.flatMap(({ restoredAtMs = {} }) => Object.values(restoredAtMs).map(Number));
  return [...new Set(times)];
}
