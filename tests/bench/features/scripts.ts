import { setTimeout as delay } from "node:timers/promises";
import type { Job } from "./row.ts";
import type { System } from "./systems.ts";

const PRELUDE = Deno.readTextFileSync(new URL("prelude.sh", import.meta.url));
const TIMEOUT_MS = 180_000;
/** The daemons have finished their work once they use at most `cpuMs` in `periodMs`, or else after so many periods. */
const QUIET = { cpuMs: 5, periodMs: 50, maxPeriods: 20 };

/** The cost of one job, in milliseconds. */
export interface Sample {
  wallMs: number;
  /** CPU time of the client and all daemons. */
  cpuMs: number;
  /** The client's part of `cpuMs`. */
  clientMs: number;
}

/** Runs scripts on a system, for one size of one subject. */
export class Scripts {
  /** The scripts' working directory. */
  readonly dir: string;
  readonly #env: Record<string, string>;

  constructor(private readonly system: System, { size, set }: { size: number; set: string }) {
    this.dir = `${system.dir}/${set}`;
    this.#env = { ...system.env, N: `${size}`, SET: set, OUT: `${this.dir}.out` };
  }

  /** Prepares, measures and checks a job. Throws if one of its scripts fails. */
  async sample({ prepare, run, check }: Job, id: string): Promise<Sample> {
    const { system } = this;
    await this.run(prepare, id);
    await Deno.writeTextFile(this.#env.OUT, ""); // so that the job does not pay for freeing the previous output
    const before = await cpuMsWhenQuiet(system);
    const microseconds = await this.run(timed(run, system.cgroups.client), id);
    const after = await cpuMsWhenQuiet(system);
    await this.run(check, id);
    const clientMs = after.client - before.client;
    return {
      wallMs: Number(microseconds) / 1000,
      cpuMs: clientMs + after.daemons - before.daemons,
      clientMs,
    };
  }

  /** Runs a script, and returns its output. Throws if it fails. */
  async run(script: string | undefined, id = ""): Promise<string> {
    if (!script) return "";
    const { host, cgroups } = this.system;
    const start = `echo $$ >${cgroups.other}/cgroup.procs; mkdir -p "$1"; cd "$1"`;
    const { code, stdout, stderr } = await host.runCommand({
      program: "bash",
      args: ["-c", [PRELUDE, start, script].join("\n"), "row", this.dir],
      env: { ...this.#env, ID: id },
      timeoutMs: TIMEOUT_MS,
    });
    if (code === 0) return stdout;
    throw new Error(`A script on ${this.system.name} exited with ${code}: ${(stderr + stdout).slice(-600)}`);
  }
}

/** Waits for the daemons, so that a job pays for the work that it leaves to them, and not for that of earlier scripts. */
async function cpuMsWhenQuiet(system: System): Promise<ReturnType<System["cpuMs"]>> {
  let used = system.cpuMs();
  for (let period = 0; period < QUIET.maxPeriods; period++) {
    const earlier = used;
    await delay(QUIET.periodMs);
    used = system.cpuMs();
    if (used.daemons - earlier.daemons <= QUIET.cpuMs) break;
  }
  return used;
}

/** Returns a script that runs another in a cgroup, and prints its duration in microseconds. */
function timed(script: string, cgroup: string): string {
  return `echo $$ >${cgroup}/cgroup.procs
    trap 'tail --bytes=300 "$OUT" >&2' EXIT
    began=\${EPOCHREALTIME/[.,]}
    { ${script}
    } >"$OUT"
    echo $((\${EPOCHREALTIME/[.,]} - began))
    trap - EXIT`;
}
