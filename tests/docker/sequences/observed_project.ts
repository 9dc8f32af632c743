import { type RunbookProject, runScript } from "../../e2e/runbooks/runbook.ts";
import { readOf, unlessGone } from "../probe.ts";
import { composeFile, type Step } from "./sequence.ts";

/** What a step has caused: `success`, and for each service `SERVICE runs`, `SERVICE starts` and `SERVICE data`. */
export type Effects = Record<string, string>;

/** The project of a sequence with one tool. It asks the kernel and the services' logs, so it does not depend on what the tool reports. */
export class ObservedProject implements AsyncDisposable {
  /** The commands so far, with all that they printed. */
  transcript = "";
  /** What the last one printed. */
  output = "";
  #hasSucceeded = true;
  /** The lines of the logs before the last step. */
  #before: string[] = [];

  constructor(private readonly project: RunbookProject) {}

  async take({ settings, command }: Step): Promise<void> {
    const { dir } = this.project;
    await Deno.mkdir(`${dir}/log`, { recursive: true });
    await Deno.writeTextFile(`${dir}/compose.yaml`, composeFile(settings, dir));
    this.#before = this.#starts();
    const { code, out, err } = await runScript(`compose ${command}`, this.project);
    this.#hasSucceeded = code === 0;
    this.output = out + err;
    this.transcript += `$ ${command} # ${JSON.stringify(settings)}\n${this.output}`;
  }

  observe(): Effects {
    const effects: Effects = { success: String(this.#hasSucceeded) };
    for (const [service, processes] of Map.groupBy(this.#processes(), ({ service }) => service)) {
      const files = unlessGone(() => [...Deno.readDirSync(`/proc/${processes[0].pid}/root/data`)]) ?? [];
      effects[`${service} runs`] = String(processes.length);
      effects[`${service} data`] = files.map(({ name }) => name).sort().join(" ");
    }
    for (const [service, lines] of Map.groupBy(this.#starts(), (line) => line.split(" ")[0])) {
      const earlier = this.#before.filter((line) => line.startsWith(`${service} `));
      const added = lines.slice(earlier.length).map((line) => earlier.includes(line) ? "again" : "new");
      if (added.length > 0) effects[`${service} starts`] = added.sort().join(" ");
    }
    return effects;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await runScript("compose --profile mail down --remove-orphans --volumes", this.project);
  }

  #starts(): string[] {
    const log = `${this.project.dir}/log`;
    return [...Deno.readDirSync(log)].flatMap(({ name }) =>
      unlessGone(() => Deno.readTextFileSync(`${log}/${name}/starts`))?.split("\n").filter(Boolean) ?? []
    );
  }

  #processes(): { service: string; pid: number }[] {
    return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name))
      .filter((pid) => pid > 1 && readOf(pid, "cmdline") === ["sleep", "1d", ""].join("\0"))
      .flatMap((pid) => {
        const [project, service] = readOf(pid, "root/owner")?.trim().split(" ") ?? [];
        return project === this.project.dir ? { service, pid } : [];
      });
  }
}
