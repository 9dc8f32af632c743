import assert from "node:assert/strict";
import { RootAccess } from "../../agent/node/root_access.ts";
import { dockerVolume } from "../../cli/commands/apps/docker_engine/testing.ts";
import { type CliResult, runCli } from "../../cli/testing/run_cli.ts";
import { write } from "../support/write_file.ts";
import type { MountingNodes } from "./mounting_nodes.ts";
import { untilRecordsAgree } from "./nodes.ts";

/** A project on the first node, whose volume "data" is in a fake Docker, as after `docker compose down`. */
export class DockerSite implements AsyncDisposable {
  readonly name = `s${crypto.randomUUID().slice(0, 8)}`;
  /** Has the project's directory, and the files of Docker's volume in `docker/`. */
  readonly dir: string;
  /** The project's directory. */
  readonly cwd: string;

  constructor(private readonly cluster: MountingNodes) {
    this.dir = `${cluster.dir}/${this.name}`;
    this.cwd = `${this.dir}/${this.name}`;
    const volume = dockerVolume(`${this.name}_data`, {
      project: this.name,
      Mountpoint: `${this.dir}/docker`,
    });
    write(`${volume.Mountpoint}/rows`, "rows");
    write(
      `${this.dir}/bin/docker`,
      `#!/bin/sh
echo "$*" >>${this.dir}/calls
case "$*" in
  context*) echo unix:///run/docker.sock ;;
  info*) echo {} ;;
  "volume ls"*) echo ${volume.Name} ;;
  "volume inspect"*) echo '${JSON.stringify([volume])}' ;;
  compose*) echo '{"services": {}}' ;;
  *inspect*) echo [] ;;
esac`,
    );
    Deno.chmodSync(`${this.dir}/bin/docker`, 0o755);
  }

  /** Runs a command as root in the project's directory. Asserts that a failure leaves the same containers running. */
  async run(...args: string[]): Promise<CliResult> {
    const before = await this.#running();
    const result = await this.#cli(args);
    await untilRecordsAgree(this.cluster.nodes);
    if (result.code !== 0) assert.deepEqual(await this.#running(), before, result.err);
    return result;
  }

  /** Like {@linkcode run}, for a command that must succeed. */
  async ok(...args: string[]): Promise<CliResult> {
    const result = await this.run(...args);
    assert.equal(result.code, 0, result.err);
    return result;
  }

  /** Returns the arguments of each call of `docker` so far. */
  dockerCalls(): string[] {
    return Deno.readTextFileSync(`${this.dir}/calls`).split("\n");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const [{ running, dataDir }] = this.cluster.nodes;
    await this.#cli(["down", this.name]);
    await new RootAccess(dataDir, this.name).putOldDirectoriesBack();
    for (const { name } of running.volumeRecords.holders()) {
      if (name.startsWith(this.name)) await this.#cli(["volume", "remove", name]);
    }
  }

  async #running(): Promise<string[]> {
    const containers = await Promise.all(this.cluster.nodes.map(({ engine }) => engine.list()));
    return containers.flat().filter(({ status }) => status === "running").map(({ id }) => id);
  }

  #cli(args: string[]): Promise<CliResult> {
    const [{ running, dataDir }] = this.cluster.nodes;
    const env = {
      HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: dataDir,
      HOME: this.dir,
      PATH: `${this.dir}/bin`,
    };
    return runCli(args, { env, cwd: this.cwd, files: { [`${dataDir}/token`]: "root" } });
  }
}
