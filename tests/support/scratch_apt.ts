import { type CommandRequest, type CommandResult, runCommand } from "../../runtime/lib/command.ts";

/** A package in the database of a {@linkcode ScratchApt}. */
export interface ScratchPackage {
  name: string;
  depends?: string;
  /** Whether apt has installed the package only as a dependency. */
  isAutomatic?: boolean;
}

/** Runs the real apt on a database, lists and locks in a temporary directory. It has no sources, and no dpkg. */
export class ScratchApt implements Disposable {
  readonly dir: string = Deno.makeTempDirSync({ prefix: "hc-apt-" });
  readonly marksFile: string = `${this.dir}/state/extended_states`;
  readonly listsLock: string = `${this.dir}/state/lists/lock`;

  constructor(packages: readonly ScratchPackage[] = []) {
    for (
      const path of ["state/lists/partial", "cache/archives/partial", "etc/apt.conf.d", "etc/preferences.d"]
    ) {
      Deno.mkdirSync(`${this.dir}/${path}`, { recursive: true });
    }
    const status = packages.map(({ name, depends = "" }) =>
      `Package: ${name}\nStatus: install ok installed\nArchitecture: all\nVersion: 1\nDepends: ${depends}\n\n`
    );
    const marks = packages.filter(({ isAutomatic }) => isAutomatic)
      .map(({ name }) => `Package: ${name}\nAuto-Installed: 1\n\n`);
    const settings = {
      "Dir::Etc": `${this.dir}/etc`,
      "Dir::State": `${this.dir}/state`,
      "Dir::State::status": `${this.dir}/state/status`,
      "Dir::Cache": `${this.dir}/cache`,
      "Dir::Log": this.dir,
      "Dir::Bin::dpkg": "/bin/false",
    };
    const config = Object.entries(settings).map(([name, value]) => `${name} "${value}";\n`);
    Deno.writeTextFileSync(`${this.dir}/state/status`, status.join(""));
    Deno.writeTextFileSync(this.marksFile, marks.join(""));
    Deno.writeTextFileSync(`${this.dir}/etc/sources.list`, "");
    Deno.writeTextFileSync(`${this.dir}/config`, config.join(""));
  }

  readonly run = (request: CommandRequest): Promise<CommandResult> =>
    runCommand({ ...request, env: { ...request.env, APT_CONFIG: `${this.dir}/config` } });

  [Symbol.dispose](): void {
    Deno.removeSync(this.dir, { recursive: true });
  }
}
