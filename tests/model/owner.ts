import { existsSync, readdirSync } from "node:fs";
import { basename } from "node:path";
import { sleep } from "../../runtime/lib/async.ts";
import type { Machine } from "../e2e/support/machine.ts";
import { until } from "../support/until.ts";
import { type Advice, adviceIn } from "./advice.ts";
import type { ModelCluster } from "./cluster.ts";
import {
  addRow,
  type CommandName,
  COMMANDS,
  forgetRevisions,
  JOB_ROW,
  MIGRATED_BY_CLIENT,
  type Model,
  needsConsent,
  newModel,
  type Setup,
} from "./model.ts";
import { composeFile, directoryOf, type Identity, imageOf, type Mistake, webServiceOf } from "./project.ts";
import type { Step } from "./sequence.ts";
import { type Rule, Violation } from "./violation.ts";
import { Visitor } from "./visitor.ts";

/** Flags of the first `up` in the cluster. */
const SETUP_FLAGS: Record<Setup, string> = {
  "mirrored": "--copies 2 --backup every=24h",
  "backed-up": "--backup every=24h",
  "plain": "",
  "copied": "--no-in-place --backup every=24h",
  "copied-file": "--no-in-place --backup every=24h",
};
/** Number of rejections of one command after which its advice counts as leading nowhere. */
const MAX_REJECTIONS = 4;
/** Time for which the owner waits before repeating a command as advised, milliseconds. */
const WAIT_MS = 10_000;

/** Time after which a command counts as hanging, seconds. */
const COMMAND_LIMIT_S = 200;
/** Exit code of timeout(1). */
const TIMED_OUT = 124;

interface Result {
  code: number;
  output: string;
}

/** Root on the project's home node. Takes the steps of one sequence on the command line, and keeps the model up to date. */
export class Owner {
  readonly model: Model;
  readonly #visitor: Visitor;
  #home: Machine;
  #dir: string;
  /** For each restore point of the model, a time at which it was the newest. */
  #backupTimes: string[] = [];
  #directoryCount = 0;
  /** The command that the latest failed update has advised, without its `--yes`. */
  #advisedRollback = "";
  readonly #formerHomeNodes: Machine[] = [];
  /** The interruption that the current step still has to suffer. */
  #kill: Step["kill"];

  constructor(
    private readonly cluster: ModelCluster,
    private readonly options: { setup: Setup; identity: Identity; log: (text: string) => void },
  ) {
    this.model = newModel(options.setup);
    this.#home = cluster.machines[0];
    this.#dir = `/srv/${this.#name}`;
    this.#visitor = new Visitor(options.identity, this.model, () => this.#home.agent.host);
  }

  /** Takes a step, checks its outcome, and writes new rows. Throws a {@linkcode Violation}. */
  async take({ name, kill }: Step): Promise<void> {
    const command = COMMANDS[name];
    const directory = directoryOf(this.model.file);
    command.edit?.(this.model);
    if (directory !== directoryOf(this.model.file)) {
      await this.#must(`mv ${directory} ${directoryOf(this.model.file)}`);
    }
    if (command.edit || this.model.place === "nowhere") await this.#writeProject();
    this.#kill = kill;
    await (command.needsQuiet ? this.#act(name) : this.#visitor.whileWriting(() => this.#act(name)));
    command.apply(this.model);
    if (kill !== undefined) forgetRevisions(this.model);
    await this.#visitor.check();
    await this.#visitor.write();
  }

  /** Removes the project as far as the build under test can, also after a violation. */
  async cleanUp(): Promise<void> {
    const name = this.#name;
    for (const machine of new Set([this.#home, ...this.#formerHomeNodes])) {
      await machine.attempt(
        `docker compose -p ${name} --profile mail down --volumes --timeout 0 || true
      hypercore remove --purge ${name} --yes || hypercore down --volumes ${name}`,
      );
    }
  }

  get #name(): string {
    return this.options.identity.name;
  }

  /** The start of a command line for the project. */
  get #hypercore(): string {
    return basename(this.#dir) === this.#name ? "hypercore" : `hypercore -p ${this.#name}`;
  }

  async #act(name: CommandName): Promise<void> {
    const hypercore = this.#hypercore;
    switch (name) {
      case "compose-up":
      case "compose-up-profile":
        await this.cluster.provideDocker(this.#home);
        return void await this.#must(
          `docker compose -p ${this.#name} ${name === "compose-up" ? "" : "--profile mail "}up --detach`,
        );
      case "from-docker":
        // The migration back may have started `mail`, but the model expects that it stays in Docker now.
        if (this.model.services.mail === "unknown") {
          await this.#must(`docker compose -p ${this.#name} --profile mail stop --timeout 0 mail`);
        }
        return await this.#up(
          `--from-docker${this.model.services.mail === "running" ? " --profile mail" : ""}`,
        );
      case "to-docker":
        return await this.#toDocker();
      case "up-profile":
        return await this.#up("--profile mail");
      case "new-clone":
        this.#dir = `/srv/${this.#name}-${++this.#directoryCount}/${this.#name}`;
        await this.#writeProject();
        await this.#must("chown -R 1000:1000 . && chmod -R g+w .");
        return await this.#up();
      case "edit-local-data":
        await this.#must(`echo stale >>${directoryOf(this.model.file)}/rows`);
        return await this.#up();
      case "up":
      case "edit-setting":
      case "edit-image":
      case "rename-directory":
      case "rename-service":
      case "rename-both":
        return await this.#up();
      case "stop":
      case "down":
      case "down-v": {
        const profile = this.model.services.mail ? " --profile mail" : "";
        const verb =
          { "stop": "stop", "down": "down --remove-orphans", "down-v": "down --remove-orphans -v" }[name];
        // A restore can leave a service running that the Compose file no longer has.
        const target = name === "stop" ? ` ${this.#name}` : "";
        return void await this.#insist(`${hypercore}${profile} ${verb}${target}`, name);
      }
      case "stop-then-power-cut":
        await this.#prepareForPowerCut();
        await this.#visitor.write("late-");
        await this.#must(`hypercore stop ${this.#name}`);
        await this.cluster.cutAllPower();
        return await this.#untilDirectoryReturns();
      case "scale-out":
        await this.#expectRejection(`hypercore scale ${this.#name}/db=2`, "one writer");
        return void await this.#expectRejection(
          `hypercore scale ${this.#name}/${webServiceOf(this.model.deployed)}=2`,
          "one writer",
        );
      case "scale-to-0-and-back":
        await this.#insist(`hypercore scale ${this.#name}/db=0`);
        return void await this.#insist(`hypercore scale ${this.#name}/db=1`);
      case "update": {
        const version = this.model.deployed.version === 1 ? 2 : 1;
        return await this.#startVersion(
          `hypercore update ${this.#name}/db --image ${imageOf(version)}`,
          version,
        );
      }
      case "failed-update":
        return await this.#failUpdate();
      case "typo-in-db":
        await this.#upWith({ role: "db", version: 4 });
        await this.#visitor.untilServed();
        return void await this.#must(`${hypercore} up --yes`);
      case "typo-in-web":
        return void await this.#upWith({ role: "web", version: 4 });
      case "web-migrates-db":
        return await this.#failClient();
      case "failed-edit":
        return void await this.#upWith("setting");
      case "run":
        return void await this.#insist(`${hypercore} run --rm --yes db job ${JOB_ROW}`);
      case "rollback":
        return await this.#startVersion(
          this.model.hasUpdateFailed ? this.#advisedRollback : `hypercore rollback ${this.#name}`,
          this.model.previous!.version,
        );
      case "backup":
        await this.#insist(`hypercore backup ${this.#name}`);
        this.#backupTimes = [
          ...this.#backupTimes.slice(0, this.model.points.length),
          new Date().toISOString(),
        ];
        return;
      case "restore":
      case "restore-oldest": {
        const time = this.#backupTimes.at(name === "restore" ? -1 : 0);
        return void await this.#insist(`hypercore backup restore ${this.#name} --yes --at ${time}`);
      }
      case "restore-before-rename": {
        const { output } = await this.#run(
          `hypercore backup restore ${this.#name} --yes --at ${this.#backupTimes.at(-1)}`,
        );
        if (output.includes(" is restored as of ") && output.includes('"hypercore up"')) return;
        throw new Violation("working site", "the restore fails, or does not advise a deployment");
      }
      case "remove-db-volume":
        return void await this.#insist(`hypercore volume remove ${this.#name}_data`);
      case "remove-mail-volume":
        return void await this.#insist(`hypercore volume remove ${this.#name}_mail`);
      case "purge":
        return await this.#purge();
      case "checkout-renamed":
        return await this.#checkOut(this.#home, "renamed");
      case "checkout-elsewhere":
        return await this.#checkOut(this.#nextMachine(), this.#name);
      case "home-reboots":
        return await this.#rebootHomeNode();
      case "other-node-reboots":
        await this.#prepareForPowerCut();
        return await this.cluster.withoutPower(this.#nextMachine(), () => Promise.resolve()).then(() =>
          this.#untilInSync()
        );
      case "all-shut-down":
        await this.#visitor.write("late-");
        await this.cluster.shutDownAll();
        return await this.#untilDirectoryReturns();
      case "home-dies":
        await this.#prepareForPowerCut();
        return await this.#withoutHome(async () => {
          await this.#checkOut(this.#home, this.#name);
          await this.#up();
        });
    }
  }

  async #up(flags = ""): Promise<void> {
    const setupFlags = this.model.place === "cluster" ? "" : SETUP_FLAGS[this.model.setup];
    if (needsConsent(this.model, this.model.file.version)) {
      await this.#expectRejection(`${this.#hypercore} up --yes --remove-orphans`, "expected data");
    }
    const line = `${this.#hypercore} up --yes --remove-orphans ${flags} ${setupFlags}`;
    await this.#insist(
      line.replaceAll(/ +/g, " ").trim(),
      flags.includes("--from-docker") ? "from-docker" : undefined,
    );
  }

  /** Runs a command that starts a version of `db`, with the owner's consent if the command asks for it. */
  async #startVersion(line: string, version: 1 | 2): Promise<void> {
    if (needsConsent(this.model, version)) await this.#expectRejection(line, "expected data");
    await this.#insist(line);
  }

  /** Deploys a mistake, which must fail, and removes it from the Compose file again. Returns the output. */
  async #upWith(mistake: Mistake): Promise<string> {
    await this.#writeProject(mistake);
    const output = await this.#expectRejection(`${this.#hypercore} up --yes`, "working site");
    await this.#writeProject();
    return output;
  }

  async #failUpdate(): Promise<void> {
    const output = await this.#upWith({ role: "db", version: 3 });
    const rollback = /(hypercore rollback [\w ]+) --yes/.exec(output)?.[1];
    if (rollback === undefined) {
      throw new Violation("working site", "a failed update does not advise a rollback");
    }
    this.#advisedRollback = rollback;
  }

  async #failClient(): Promise<void> {
    await this.#upWith({ role: "web", version: 5 });
    addRow(this.model, "db", MIGRATED_BY_CLIENT);
    this.model.services.web = "stopped";
    await this.#expectRejection(`${this.#hypercore} up --yes`, "expected data");
    await this.#visitor.check();
    await this.#must(`${this.#hypercore} up --yes --grant earlier-image`);
    this.model.services.web = "running";
  }

  async #expectRejection(line: string, rule: Rule): Promise<string> {
    const { code, output } = await this.#run(line);
    if (code === 0) throw new Violation(rule, "a command that must fail has succeeded", line);
    return output;
  }

  async #toDocker(): Promise<void> {
    await this.cluster.provideDocker(this.#home);
    const output = await this.#insist(`${this.#hypercore} down --to-docker --yes`, "to-docker");
    const start = /"((?:cd \S+ && )?docker compose [^"]*up [^"]*)"/.exec(output)?.[1];
    // After an interruption, the migration can complete in the background, and then starts the project itself.
    if (start !== undefined) await this.#must(start);
  }

  async #purge(): Promise<void> {
    const name = this.#name;
    await this.#insist(`hypercore remove --purge ${name} --yes`);
    const lists = await this.#must("hypercore apps; hypercore volume list", "/");
    if (lists.includes(name)) throw new Violation("expected data", "the purged application is still listed");
    // A purge leaves the owner's own directory, and the next deployment would copy the old rows in it.
    if (this.model.place === "cluster" && this.model.setup.startsWith("copied")) {
      await this.#must(`rm -r ${directoryOf(this.model.file)}`);
    }
  }

  async #checkOut(machine: Machine, directoryName: string): Promise<void> {
    const dir = `/srv/${this.#name}-${++this.#directoryCount}/${directoryName}`;
    this.#formerHomeNodes.push(this.#home);
    this.#home = machine;
    this.#dir = "/";
    await this.#insist(`hypercore checkout ${this.#name} ${dir}`);
    this.#dir = dir;
  }

  async #rebootHomeNode(): Promise<void> {
    const home = this.#home;
    await this.#prepareForPowerCut();
    await this.#withoutHome(async () => {
      if (this.model.setup === "mirrored") await this.#visitor.untilServed();
    });
    this.#home = home;
    await this.#untilDirectoryReturns();
  }

  async #untilDirectoryReturns(): Promise<void> {
    await until("", async () => (await this.#home.attempt(`cat ${this.#dir}/compose.yaml`)).code === 0).catch(
      () => {
        throw new Violation("working site", "the project's directory does not return to its home node");
      },
    );
    await this.#untilInSync();
  }

  /** Cuts the power of the home node, and runs `meanwhile` on the next node. */
  async #withoutHome(meanwhile: () => Promise<void>): Promise<void> {
    const dead = this.#home;
    const { name } = dead.agent;
    this.#formerHomeNodes.push(dead);
    this.#home = this.#nextMachine();
    this.options.log(`# ${name} loses its power`);
    await this.cluster.withoutPower(dead, async () => {
      await this.#untilListed(
        "node list",
        (members: { name: string; status: string }[]) =>
          members.some((each) => each.name === name && each.status === "failed"),
      );
      await meanwhile();
    });
    this.options.log(`# ${name} is back`);
  }

  /** A power cut may lose the owner's unsynced edits, and an application without a mirror in sync cannot fail over. */
  async #prepareForPowerCut(): Promise<void> {
    await this.#must("sync --file-system . /srv");
    await this.#untilInSync();
  }

  async #untilInSync(): Promise<void> {
    if (this.model.setup !== "mirrored") return;
    await this.#untilListed(
      "volume list",
      (volumes: { name: string; copies?: { state: string }[] }[]) =>
        volumes.filter(({ name }) => name.startsWith(this.#name) && !/-\d{8}-\d{6}/.test(name))
          .every(({ copies = [] }) =>
            copies.length !== 1 && copies.every(({ state }) => state === "in sync")
          ),
    );
  }

  /** Waits until the JSON output of a command satisfies a condition. */
  async #untilListed<T>(command: string, holds: (list: T) => boolean): Promise<void> {
    let text = "";
    await until("", async () => {
      const { code, out } = await this.#home.agent.cli([...command.split(" "), "--json"]);
      text = out;
      return code === 0 && holds(JSON.parse(out));
    }).catch(() => {
      throw new Violation("working site", `"${command}" does not settle`, text);
    });
  }

  #nextMachine(): Machine {
    const { machines } = this.cluster;
    return machines[(machines.indexOf(this.#home) + 1) % machines.length];
  }

  async #writeProject(mistake?: Mistake): Promise<void> {
    const { file } = this.model;
    const text = composeFile(file, { ...this.options, mistake });
    await this.#home.run(
      `mkdir -p ${this.#dir}/${directoryOf(file)}; echo '${text}' >${this.#dir}/compose.yaml`,
    );
    if (this.model.setup === "copied-file") {
      await this.#home.run(`touch -a ${this.#dir}/${directoryOf(file)}/rows`);
    }
    this.options.log(`# compose.yaml has ${JSON.stringify(file)}`);
  }

  /**
   * Runs a command until it succeeds: repeats it after an interruption, and follows the advice of each rejection. Returns its output.
   * `name` is given for a command that may be rejected merely because its interrupted attempt has done the work.
   */
  async #insist(line: string, name?: CommandName): Promise<string> {
    const wasInterrupted = this.#kill !== undefined;
    if (wasInterrupted) {
      const { code, output } = await this.#runInterrupted(line);
      if (code === 0) return output;
      await this.#untilSettled();
    }
    const followed = new Set<string>();
    for (let rejections = 1;; rejections++) {
      const { code, output } = await this.#run(line);
      if (code === 0) return output;
      if (wasInterrupted && name !== undefined && await this.#isDone(name)) return output;
      const advice = adviceIn(output, line).find((each) =>
        this.#keepsData(each) && !followed.has(JSON.stringify(each))
      );
      if (advice === undefined) {
        throw new Violation("working site", "a rejection has no advice that keeps the data");
      }
      if (rejections === MAX_REJECTIONS) throw new Violation("working site", "the advice leads nowhere");
      if (advice.kind !== "repeat") followed.add(JSON.stringify(advice));
      line = await this.#follow(advice, line);
    }
  }

  /** Docker has the current data while it is in charge, and afterwards only in a volume that was never migrated. */
  #keepsData(advice: Advice): boolean {
    const text = advice.kind === "flag" ? advice.flag : advice.kind === "command" ? advice.line : "";
    const imported = /volume import \w+_(\w+)/.exec(text)?.[1];
    if (imported !== undefined) return this.model.data[imported === "mail" ? "mail" : "db"] !== undefined;
    // This owner has deleted the volume on purpose.
    if (text.startsWith("hypercore backup restore") && this.model.data.db === undefined) return false;
    if (text.includes("volume remove") && this.model.place !== "docker") return false;
    return !text.includes(this.model.place === "docker" ? "--no-from-docker" : "--from-docker");
  }

  /** Returns the command line to try next. */
  async #follow(advice: Advice, line: string): Promise<string> {
    switch (advice.kind) {
      case "flag":
        return line.replace(
          / (run|up|down|restore|rollback|remove|update|checkout|backup(?! restore)|stop)\b/,
          `$& ${advice.flag}`,
        );
      case "command": {
        const machine = this.cluster.machines.find(({ agent }) => agent.name === advice.node);
        // The owner has already agreed to a purge.
        await this.#run(advice.line.replace("--purge", "--purge --yes"), { machine });
        return line;
      }
      case "image":
        this.model.file.version = advice.version;
        await this.#writeProject();
        return line;
      case "repeat":
        await sleep(WAIT_MS);
        return line;
    }
  }

  /** Reports whether the site is already as the command would leave it. */
  async #isDone(name: CommandName): Promise<boolean> {
    const isListed = (await this.#must("hypercore apps --json", "/")).includes(this.#name);
    return isListed === (name === "from-docker");
  }

  async #runInterrupted(line: string): Promise<Result> {
    const { victim, after } = this.#kill!;
    this.#kill = undefined;
    if (victim === "client") {
      return await this.#run(
        `bash -c 'exec 3< <(exec ${line} 2>&1); head -n ${after} <&3; kill -KILL $!; wait $!'`,
      );
    }
    const { result, counted } = await this.cluster.withKilledAgent(this.#home, {
      syncs: after,
      action: () => this.#run(line),
    });
    this.options.log(
      `# the agent ${counted === after ? "was killed after" : "has survived with"} ${counted} syncs`,
    );
    return result;
  }

  /** Waits until the cluster and the cleanup process have finished what an interrupted command has begun. */
  async #untilSettled(): Promise<void> {
    const journals = `${this.#home.agent.dataDir}/deployments`;
    const isOpen = (file: string) => file.startsWith(this.#name) && file.endsWith(".json");
    await until("", () => !existsSync(journals) || !readdirSync(journals).some(isOpen)).catch(() => {
      throw new Violation("working site", "the cleanup after an interrupted command does not end");
    });
    await this.#untilListed(
      "apps",
      (applications: { name: string; status: string }[]) =>
        !applications.some(({ name, status }) =>
          name === this.#name && /rolling|removing|restoring/.test(status)
        ),
    );
  }

  async #must(line: string, dir = this.#dir): Promise<string> {
    const { code, output } = await this.#run(line, { dir });
    if (code !== 0) throw new Violation("working site", `"${line.split(" ")[0]}" fails`);
    return output;
  }

  async #run(line: string, { dir = this.#dir, machine = this.#home } = {}): Promise<Result> {
    const { agent } = machine;
    const beganMs = performance.now();
    this.options.log(`${agent.name}:${dir}$ ${line}`);
    const limited = line.replace(/^hypercore /, `timeout --kill-after=10 ${COMMAND_LIMIT_S} $&`);
    // A purge removes a managed directory.
    const { code, out } = await machine.attempt(`exec 2>&1; cd ${dir} || cd /; ${limited}`);
    this.options.log(`${out}[exit code ${code} after ${Math.round(performance.now() - beganMs)} ms]`);
    if (code === TIMED_OUT) throw new Violation("working site", "a command hangs");
    return { code, output: out };
  }
}
