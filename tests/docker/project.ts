import { dirname, join } from "node:path";
import { killAndWait } from "../e2e/support/processes.ts";
import { localRequest } from "../support/local_request.ts";
import { type Engine, REGISTRY } from "./engines.ts";
import { type Facts, factsOf } from "./facts.ts";
import { findProbes, type Probe, probeImage, reportOf } from "./probe.ts";
import { composeText, type Scenario, type Step } from "./scenario.ts";

/** Facts by service; further replicas are `SERVICE+`, `SERVICE++`. Those of the last command and of ports are under `node`. */
export type Observation = Record<string, Facts>;

/** The application of a scenario on an engine, which runs one at a time. Dispose removes it. */
export class Project implements AsyncDisposable {
  /** The commands so far, with all that they printed. */
  transcript = "";
  readonly #directory: string;
  /** The probes that ran before the last step. */
  #before: Probe[] = [];
  #result: Facts = {};

  constructor(private readonly engine: Engine, private readonly scenario: Scenario) {
    this.#directory = join(engine.dir, scenario.name, scenario.name);
  }

  /** Takes a step. A command that fails is a fact, not an error. */
  async take({ push, compose, files = {}, crash, command }: Step): Promise<void> {
    const { engine, scenario } = this, image = `${scenario.name}:latest`;
    this.#before = findProbes(engine.cgroup);
    if (push !== undefined) await engine.registry.push(probeImage(push, scenario), image);
    if (compose !== undefined) {
      await this.#write("compose.yaml", composeText(compose, `${REGISTRY}/${image}`));
      await this.#write(".env", `NODE=${join(this.#directory, "../node")}\n`);
    }
    for (const [path, text] of Object.entries(files)) await this.#write(path, text);
    for (const { service, pid } of this.#before) if (service === crash) await killAndWait(pid);
    this.#result = command === undefined ? {} : await this.#run(command);
  }

  async observe(): Promise<Observation> {
    const seen: Observation = { node: { ...this.#result } };
    const isOld = ({ pid }: Probe) => this.#before.some((probe) => probe.pid === pid);
    const probes = findProbes(this.engine.cgroup)
      .sort((a, b) => a.service.localeCompare(b.service) || Number(isOld(b)) - Number(isOld(a)));
    for (const [index, report] of (await Promise.all(probes.map(reportOf))).entries()) {
      if (report === undefined) continue;
      let name = probes[index].service;
      while (name in seen) name += "+";
      seen[name] = { process: isOld(probes[index]) ? "the same" : "new", ...factsOf(report) };
    }
    for (const port of this.scenario.ports ?? []) {
      const { status, text } = await localRequest(this.engine.host, {
        port,
        path: "/name",
        timeoutMs: 5_000,
      });
      seen.node[`port ${port}`] = status === 200 ? text : "unreachable";
    }
    return seen;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#run("down --volumes --remove-orphans");
  }

  async #run(command: string): Promise<Facts> {
    const { code, out, err } = await this.engine.run(
      command.replace("$COPY", join(this.#directory, "copy")).split(" "),
      this.#directory,
    );
    this.transcript += `$ ${command}\n${out}${err}`;
    if (command.startsWith("cp ") && code === 0) {
      return { copy: await Deno.readTextFile(join(this.#directory, "copy")) };
    }
    if (/^(exec|run) /.test(command)) return { command: `ends with ${code}`, output: out };
    return { command: code === 0 ? "succeeds" : "fails" };
  }

  /** Writes a file in place, with modes that do not depend on the umask. */
  async #write(path: string, text: string): Promise<void> {
    const file = join(this.#directory, path);
    await Deno.mkdir(dirname(file), { recursive: true });
    await Deno.chmod(dirname(file), 0o755);
    await Deno.writeTextFile(file, text, { mode: 0o644 });
  }
}
