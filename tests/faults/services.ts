import { setTimeout } from "node:timers/promises";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { ListedVolume } from "../e2e/support/mirrored_volumes.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import { type Health, isLeftAlone, isNeedless, mustAnswer } from "./availability.ts";
import { call } from "./client.ts";
import { findFalseReport, findSilence, findUnrepaired, type Listed, restoreTimes } from "./convergence.ts";
import { checkHistory, type Command, time } from "./history.ts";
import { allEnded, type Machines } from "./machines.ts";
import { Clients } from "./mirrors/clients.ts";
import { checkCopies, hasCopies, hasSurplus, isRepaired } from "./mirrors/copies.ts";
import { findWrongPath, type PathChoice } from "./mirrors/paths.ts";
import { nodeName, type Violation } from "./model.ts";
import { type Outage, outageMs } from "./outages.ts";
import type { Operation } from "./schedule.ts";
import { type Copies, Service, type ServiceName } from "./service.ts";
import type { Attempt, Targets } from "./writers.ts";

const WRITERS = new URL("./writers.ts", import.meta.url).pathname;
/** Interval at which the announcements of restores are read, milliseconds. */
const WATCH_MS = 2_000;
/** Timeout of requests that only read, seconds. */
const READ_S = 10;

export interface ServicesOptions {
  names: readonly ServiceName[];
  /** The data path that mirrored volumes must have. */
  path?: PathChoice;
  /** Directory for Compose files and histories. */
  dir: string;
  log: (text: string) => void;
}

/** What a round needs. */
interface Arrangement {
  guests: readonly ServiceName[];
  postgres: Copies;
  /** Whether all nodes run the working tree. */
  isUpgraded: boolean;
}

/** A search for services that have not answered since a time, milliseconds since the epoch. */
interface Silence {
  sinceMs: number;
  health: Parameters<typeof mustAnswer>[1];
  /** Nodes whose agent was stopped on purpose. */
  stopped: readonly number[];
  /** A healthy node. */
  via: number;
  /** Whether faults may have changed which copies are in sync, before those that last. */
  mayHaveChanged: boolean;
}

/** The services of a fault run: their clients, their operator, and the checks of their histories and of what nodes report. */
export class Services implements AsyncDisposable {
  readonly names: readonly ServiceName[];
  readonly #machines: Machines;
  readonly #path?: PathChoice;
  readonly #dir: string;
  readonly #log: (text: string) => void;
  readonly #all: readonly Service[];
  readonly #writers: Deno.ChildProcess;
  readonly #postgresClients: Clients;
  readonly #closing = new AbortController();
  readonly #running: Promise<unknown>;
  /** Number of confirmed writes that were taken out of histories after a violation. */
  #archivedWrites = 0;

  /** Starts the clients of the small databases. */
  constructor(machines: Machines, { names, path, dir, log }: ServicesOptions) {
    this.names = names;
    this.#machines = machines;
    this.#path = path;
    this.#dir = dir;
    this.#log = log;
    this.#postgresClients = new Clients(machines.outside, { pauseFactor: 2 });
    this.#all = names.map((name) =>
      new Service(name, name === "postgres" ? this.#postgresClients.commits : [])
    );
    const small = this.#all.filter(({ name }) => name !== "postgres");
    const targets: Targets = {
      databases: small.map(({ name, port }) => ({ host: `${name}.example.com`, port })),
      nodes: machines.slots.map(TestLan.address),
    };
    const args = ["run", "-A", "--no-config", "--no-check", WRITERS, JSON.stringify(targets)];
    this.#writers = machines.outside.spawn(Deno.execPath(), args, { stdin: "null", stdout: "piped" });
    this.#running = Promise.all([this.#record(small), this.#watch()]);
  }

  get(name: ServiceName): Service {
    return this.find(name)!;
  }

  find(name: string): Service | undefined {
    return this.#all.find((each) => each.name === name);
  }

  /** Ids of the applications' workloads at the last check. */
  get ids(): string[] {
    return this.#all.flatMap(({ ids }) => ids);
  }

  /** Numbers of confirmed writes, and of announced restores. */
  get totals(): { writes: number; restores: number } {
    return {
      writes: this.#databases.reduce((sum, { history }) => sum + history.writes.length, this.#archivedWrites),
      restores: this.#databases.reduce((sum, { history }) => sum + history.announcements.length, 0),
    };
  }

  get #databases(): Service[] {
    return this.#all.filter(({ volumes }) => volumes.length > 0);
  }

  /** The node at which the operator works between faults. */
  get #desk(): number {
    return this.#machines.indexes[0];
  }

  /** Deploys all services, and starts the clients of PostgreSQL. */
  async start(): Promise<void> {
    await allEnded(this.#all.map((service) => this.#machines.insist(this.#desk, this.#deploy(service))));
    if (this.find("postgres")) await this.#postgresClients.start(this.#machines.slots);
  }

  /** Prepares a round: undoes changes of the volumes' settings, and brings `guests` to the node of PostgreSQL. */
  async arrange({ guests, postgres, isUpgraded }: Arrangement): Promise<void> {
    const { node } = this.get("postgres");
    if (!isUpgraded) this.excuseUnsynced();
    await allEnded(this.#databases.map(async (service) => {
      const { name, storage } = service, chosen = name === "postgres" ? postgres : storage;
      const run = async (...args: string[]) => {
        service.isOperated = true;
        this.#log(`${args.join(" ")} → ${await this.#run(this.#desk, args)}`);
      };
      if (!service.listedVolumes.every((volume) => hasCopies(volume, { ...chosen, isUpgraded }))) {
        await run(...setCopies(service, chosen));
      }
      if (guests.includes(name) && service.node !== node) {
        await run("move", `${name}/db`, "--to", nodeName(node), "--min-uptime", "1ms");
      }
    }));
  }

  /** Performs an operation and waits for its end. Returns the outcome for the timeline. */
  async perform(action: Operation): Promise<string> {
    const service = this.get(action.service);
    const { name, history } = service;
    const run = (...args: string[]) => this.#run(action.via, args);
    if (action.kind !== "backup") service.isOperated = true;
    switch (action.kind) {
      case "deploy":
        return await run(...this.#deploy(service, action.isBroken));
      case "rollback":
        // The revision before may have no replica.
        service.mayBeOff = true;
        return await run("rollback", name);
      case "restart":
        return await run("restart", name);
      case "scale": {
        service.mayBeOff = true;
        const count = service.formerReplicas.length;
        return `${await run("scale", `${name}/db=0`)}; ${await run("scale", `${name}/db=${count}`)}`;
      }
      case "move-service":
        return await run(
          "move",
          `${name}/db`,
          ...action.to === undefined ? [] : ["--to", nodeName(action.to)],
        );
      case "backup":
        return await run("backup", name);
      case "restore":
        return await this.#restore(service, action);
      case "set-copies":
        return await run(...setCopies(service, action));
      case "remove": {
        service.mayBeOff = true;
        const removal: Command = { beganMs: Date.now() };
        if (action.withVolumes) history.removals.push(removal);
        const outcome = await run("remove", name, ...action.withVolumes ? ["--volumes"] : []);
        if (outcome.startsWith("0 ")) removal.confirmedMs = Date.now();
        return `${outcome}; ${await run(...this.#deploy(service))}`;
      }
    }
  }

  /** Records that unsynced writes may be lost without a limit in this round. */
  excuseUnsynced(): void {
    for (const { history } of this.#all) history.unsynced?.lags.push({ beganMs: Date.now() });
  }

  /** Records that the operator drains a node. */
  draining(node: number): void {
    for (const service of this.#all) {
      if (service.replicas.some((replica) => replica.node === node)) service.isOperated = true;
    }
  }

  /** Reports whether a volume is out of reach and will not fail over: it is not meant to, or an operation may prevent it. */
  async needOperator(): Promise<boolean> {
    const listed = await this.#volumes();
    return this.#all.some((service) => {
      const { storage: { copies }, isOperated } = service;
      const failsOver = copies > 1 && !isOperated;
      return !failsOver && service.select(listed).some(({ problem }) => problem);
    });
  }

  /** Describes the services that have not answered: those that must, and the others. */
  async findSilent(
    { sinceMs, health, stopped, via, mayHaveChanged }: Silence,
  ): Promise<Record<"due" | "excused", string[]>> {
    const silent = this.#all.filter((service) => !service.hasAnswered(sinceMs));
    const isUncertain = ({ isOperated, listedVolumes }: Service) =>
      mayHaveChanged || listedVolumes.some(hasSurplus) || isOperated || health.cordoned.size > 0;
    const listed = silent.some(isUncertain) ? await this.#volumesOn(via) : undefined;
    const found = { due: [] as string[], excused: [] as string[] };
    for (const service of silent.filter((service) => !service.hasAnswered(sinceMs))) {
      const placement = service.placement(health.members, isUncertain(service) ? listed : undefined);
      const outcome = service.outcomes[via];
      const isDue = !service.mayBeOff && !isLeftAlone(service, stopped) && mustAnswer(placement, health);
      found[isDue ? "due" : "excused"].push(
        `${service.name} of ${nodeName(placement.node)}, with its data on ${
          placement.copies.map(nodeName).join("+")
        }` +
          (isDue && typeof outcome === "string" ? ` (${outcome})` : ""),
      );
    }
    return found;
  }

  /**
   * Returns why the services have not converged: each database must have one process, which has confirmed a write through each node
   * since `sinceMs`, all copies must be in sync, and each node must report just that. Deploys those again that the operator has left stopped.
   */
  async check(sinceMs: number): Promise<Violation[]> {
    const { indexes: members, agents } = this.#machines;
    const views = await Promise.all(members.map((node) => this.#list(node)));
    const shims = agents.map((agent) => agent.shimIds());
    let found = (await Promise.all(this.#all.map(async (service) => {
      const listed = views.map((view) => view.find(({ name }) => name === service.name));
      const isOff = (each?: Listed) =>
        each === undefined ||
        !["rolling out", "removing"].includes(each.status) &&
          !(each.revision && each.services?.every((s) => s.replicas));
      if (service.mayBeOff && listed.every(isOff)) {
        this.#log(`deploy ${service.name} again → ${await this.#run(this.#desk, this.#deploy(service))}`);
        return `${service.name} was off`;
      }
      const wrong = findFalseReport(service, { members, listed, shims });
      // Until then, a second instance with the same id may have answered.
      service.agreedMs = wrong === undefined ? service.agreedMs ?? Date.now() : undefined;
      return wrong ?? findSilence(service, { members, sinceMs: Math.max(sinceMs, service.agreedMs!) }) ?? [];
    }))).flat();
    if (found.length === 0 && this.#all.some(({ storage }) => storage.copies > 1)) {
      for (const node of members) {
        const listed = await this.#volumesOn(node) ?? [];
        found = this.#all.flatMap((service) => findUnrepaired(service, { node, listed }) ?? []);
        if (found.length > 0) break;
      }
    }
    return found.map((text) => ({ rule: "of volumes", text }));
  }

  /** Returns for how long each service has not answered since a time, milliseconds since the epoch. */
  outages(fromMs: number, { harms }: Health): Outage[] {
    return this.#all.map(({ name, history, formerReplicas, isOperated, isKilled }) => ({
      service: name,
      ms: outageMs(history.writes.map(({ receivedMs }) => receivedMs), { fromMs, toMs: Date.now() }),
      isHit: formerReplicas.some(({ node }) => harms.has(node)),
      isRequested: isOperated || isKilled,
    }));
  }

  /** Returns a violation for each process that was ended in this round without need. Only after {@linkcode check} has passed. */
  checkEnds(health: Health): Violation[] {
    return this.#all.flatMap((service) => {
      const { name, volumes, replicas, holders } = service;
      return service.formerReplicas.flatMap(({ id, node, process }) => {
        const now = replicas.find((each) => each.id === id && each.node === node);
        if (now !== undefined && (process === undefined || now.process === process)) return [];
        const end = {
          ...volumes.length > 0 ? service.placement(health.members) : { node, copies: [node], minCopies: 1 },
          isRequested: service.isOperated || service.isKilled,
          hasMoved: now === undefined || [...holders].some((primary) => primary !== nodeName(node)),
        };
        const text = `${name} (${id}) was ended on the healthy machine ${nodeName(node)}`;
        return isNeedless(end, health) ? { rule: "of needless ends", text } : [];
      });
    });
  }

  /** Returns the violations of the histories. A history that has one is saved and begins anew, so that it hides no later ones. */
  checkHistories(): Violation[] {
    return this.#databases.flatMap((service) => {
      const found = checkHistory(service.history);
      if (found.length > 0) this.#archive(service);
      return found.map((text) => ({ rule: "of volumes", text: `${service.name}: ${text}` }));
    });
  }

  /** Returns what is wrong with the copies of mirrored volumes, their file systems, and PostgreSQL's tables. */
  async checkData(): Promise<Violation[]> {
    const found: Violation[] = [];
    const report = (name: string, error: unknown) =>
      found.push({ rule: "of volumes", text: `${name}: ${reasonOf(error).slice(0, 1_000)}` });
    for (
      const { name } of this.#all.flatMap(({ listedVolumes }) => listedVolumes).filter(({ copies }) => copies)
    ) {
      await until("its copies are checked", () => checkCopies(this.#machines, { name, dir: this.#dir }))
        .catch((error) => report(name, error));
    }
    const postgres = this.find("postgres");
    if (postgres === undefined) return found;
    await this.#postgresClients.check(postgres.node).catch((error) => {
      report(postgres.name, error);
      this.#archive(postgres);
    });
    return found;
  }

  /**
   * Ends a round after {@linkcode check} has passed. Acknowledges restores, removes the copies that were set aside, and makes sure that
   * each small database has a backup, because the next round may destroy its disk. Returns a violation for each copy that has
   * diverged, or is of PostgreSQL, which is never restored, and for each volume with a wrong data path.
   */
  async settle(): Promise<Violation[]> {
    const listed = await this.#volumes(), found = this.#checkPaths(listed);
    for (const { name, node } of listed.filter(({ name, node }) => node && /-\d{8}-\d{6}$/.test(name))) {
      const text = `${node} has set ${name} aside`, owner = this.find(name.split("_")[0])!;
      this.#log(text);
      if (owner.name === "postgres" || name.includes("-diverged-")) found.push({ rule: "of volumes", text });
      await this.#machines.insist(this.#desk, ["volume", "remove", name, "--node", node]);
    }
    await allEnded(this.#all.map(async (service) => {
      const { name, history, node } = service;
      for (const command of [...history.restores, ...history.removals, ...history.unsynced?.lags ?? []]) {
        command.settledMs ??= Date.now();
      }
      service.mayBeOff = service.isOperated = service.isKilled = false;
      service.formerReplicas = service.replicas;
      service.listedVolumes = service.select(listed);
      service.holders.clear();
      if (history.restoredAsOfMs !== undefined) {
        await this.#machines.insist(node, ["backup", "acknowledge", name]);
        history.restoredAsOfMs = undefined;
      }
      if (name !== "postgres" && service.listedVolumes.some(({ backups }) => !backups?.length)) {
        await this.#machines.insist(node, ["backup", name]);
      }
    }));
    return found;
  }

  /** Waits until no volume has too many copies, and removes the applications with their volumes. */
  async removeAll(): Promise<void> {
    await until("surplus copies are removed", async () => !(await this.#volumes()).some(hasSurplus));
    for (const { name } of this.#all) await this.#machines.insist(this.#desk, ["remove", name, "--volumes"]);
  }

  /** Writes each history to a file, and what the nodes report now to files whose names begin with `prefix`. */
  async save(prefix: string): Promise<void> {
    for (const { name, history } of this.#all) {
      await Deno.writeTextFile(`${this.#dir}/${name}-history.json`, JSON.stringify(history));
    }
    const commands = [
      ["node", "list"],
      ["list", "--json"],
      ["volume", "list"],
      ...this.#all.map(({ name }) => ["apps", name]),
    ];
    await Promise.all(this.#machines.indexes.map(async (node) => {
      const outcomes = await Promise.all(commands.map((args) => this.#machines.cli(node, args)));
      const text = outcomes.map(({ out, err }, i) => `$ ${commands[i].join(" ")}\n${out}${err}`).join("\n");
      await Deno.writeTextFile(`${this.#dir}/${prefix}-${nodeName(node)}.txt`, text);
    }));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    this.#writers.kill("SIGKILL");
    await Promise.all([this.#running, this.#postgresClients[Symbol.asyncDispose]()]);
  }

  #checkPaths(listed: readonly ListedVolume[]): Violation[] {
    const path = this.#path;
    if (path === undefined) return [];
    const mirrored = this.#all.flatMap((service) => service.select(listed)).filter((each) =>
      each.copies && isRepaired(each)
    );
    this.#log(`paths: ${mirrored.map(({ name, dataPath }) => `${name} ${dataPath}`).join(", ")}`);
    return mirrored.flatMap((volume) => findWrongPath(volume, path) ?? []).map((text) => ({
      rule: "of volumes",
      text,
    }));
  }

  #deploy(service: Service, isBroken = false): string[] {
    return service.deploy(this.#dir, { isBroken });
  }

  /** Saves a history, and keeps only the writes since the data was last read. */
  #archive({ name, history }: Service): void {
    Deno.writeTextFileSync(`${this.#dir}/${name}-history-${time(Date.now())}.json`, JSON.stringify(history));
    const { writes } = history, read = writes.findLastIndex(({ logs }) => logs);
    this.#archivedWrites += writes.splice(0, read < 0 ? writes.length - 1 : read).length;
  }

  async #restore(
    { name, history }: Service,
    { via, isOlder }: { via: number; isOlder: boolean },
  ): Promise<string> {
    const { code, out } = await this.#machines.cli(via, ["backup", "list", name, "--json"]);
    const at: string | undefined = code === 0 && isOlder ? JSON.parse(out).at(-2)?.at : undefined;
    history.restores.push({ beganMs: Date.now() });
    const outcome = await this.#run(via, [
      "backup",
      "restore",
      name,
      "--yes",
      ...at === undefined ? [] : ["--at", at],
    ]);
    // Another restore may replace the announcement at once.
    await this.#list(via);
    return outcome;
  }

  /** Runs a command. Returns its exit code and the end of its output. */
  async #run(via: number, args: readonly string[]): Promise<string> {
    const { code, out, err } = await this.#machines.cli(via, args);
    return `${code} ${(code === 0 ? out : err).replace(/\s+/g, " ").trim().slice(-400)}`;
  }

  #volumes(): Promise<ListedVolume[]> {
    return until("the volumes are listed", () => this.#volumesOn(this.#desk));
  }

  /** Returns the volumes as a node lists them; undefined if it does not answer. */
  async #volumesOn(node: number): Promise<ListedVolume[] | undefined> {
    const list = "hypercore.v1.VolumeService/List";
    const { status, text } = await this.#machines.ask(node, (agent) => call(agent, list, {}), 3 * READ_S);
    return status === 200 ? JSON.parse(text).volumes ?? [] : undefined;
  }

  /** Returns the applications as a node lists them, and adds the restores that it announces to the histories. */
  async #list(node: number): Promise<Listed[]> {
    const list = "hypercore.v1.AppService/List";
    const { status, text } = await this.#machines.ask(node, (agent) => call(agent, list, {}), READ_S);
    const all: Listed[] = status === 200 ? JSON.parse(text).applications ?? [] : [];
    for (const { name, holders, history: { announcements } } of this.#all) {
      const listed = all.find((each) => each.name === name);
      for (const primary of Object.values(listed?.services?.[0]?.volumes ?? {})) {
        if (primary) holders.add(primary);
      }
      for (const asOfMs of restoreTimes(listed)) {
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
      const { indexes } = this.#machines, node = indexes[turn % indexes.length];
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

  async #record(services: readonly Service[]): Promise<void> {
    let rest = "";
    for await (const part of this.#writers.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + part).split("\n");
      rest = lines.pop()!;
      for (const line of lines) {
        const { database, node, outcome }: Attempt = JSON.parse(line);
        const { name, history, outcomes } = services[database];
        outcomes[node] = outcome;
        if (typeof outcome === "string") continue;
        history.writes.push(outcome);
        if (outcome.logs) this.#log(`${name} answers as ${outcome.process}, with ${outcome.length} values`);
      }
    }
  }
}

function setCopies({ volumes, size, listedVolumes }: Service, { copies, minCopies }: Copies): string[] {
  const isConverted = copies > 1 && !listedVolumes[0]?.copies;
  return [
    ...["volume", "set", volumes[0], "--copies", `${copies}`],
    ...minCopies === undefined ? [] : ["--min-copies", `${minCopies}`],
    ...isConverted ? ["--size", size] : [],
  ];
}
