import assert from "node:assert/strict";
import { cpSync, existsSync, statSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { RootAccess } from "../../../agent/node/root_access.ts";
import { dockerVolume } from "../../../cli/commands/apps/docker/testing.ts";
import { type CliResult, type CliWorld, runCli } from "../../../cli/testing/run_cli.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { until } from "../../support/until.ts";
import { callContext, untilRecordsAgree } from "../nodes.ts";
import { runKilled } from "./killed_client.ts";
import type { MountKind } from "./mount_kinds.ts";
import type { MountingNodes } from "./mounting_nodes.ts";

/** A project whose service "db" has one kind of mount, and its user. Each command checks that the service still has its data. */
export class Site implements AsyncDisposable {
  readonly name = `s${crypto.randomUUID().slice(0, 8)}`;
  readonly dir: string;
  /** The folder in which the user is. */
  cwd: string;
  /** The source that the Compose file there names. */
  source: string;
  /** What the service has written last. */
  marker = "moving day";
  /** Whether the user has agreed to other data. */
  mayDiffer = false;
  /** Path of the data file in a covered folder, which must have what the service has written. */
  livePath: string | undefined;
  /** The commands so far. */
  readonly history: (CliResult & { args: string[] })[] = [];
  /** Paths of the containers' data files, by container id. */
  readonly #files = new Map<string, string | undefined>();
  /** What containers have read at their start, since the last check. */
  readonly #seen: (string | undefined)[] = [];

  constructor(private readonly cluster: MountingNodes, readonly kind: MountKind) {
    this.dir = `${cluster.dir}/${this.name}`;
    this.cwd = `${this.dir}/first/${this.name}`;
    this.source = kind.source;
    this.define();
    this.editOriginal(this.marker);
    if (kind.flags.includes("--from-docker")) this.#addDocker();
    cluster.onCreate.set(`${this.name}:1`, ({ id, source }) => {
      this.#files.set(id, source && this.#fileIn(source));
      this.#seen.push(read(this.#files.get(id)));
    });
  }

  /** Path of the data file at the source; undefined for a volume. */
  get original(): string | undefined {
    return this.source.includes("/") ? this.#fileIn(resolve(this.cwd, this.source)) : undefined;
  }

  editOriginal(text: string): void {
    if (this.original) write(this.original, text.padEnd(this.kind.sizeBytes ?? 0));
    if (this.livePath && this.livePath === this.original) this.marker = text;
  }

  /** Writes the Compose file, with more keys of the service. */
  define(keys: object = {}): void {
    const db = {
      image: `${this.name}:1`,
      healthcheck: { test: ["CMD", "true"], start_interval: "100ms" },
      volumes: [`${this.source}:/data`],
      ...keys,
    };
    write(
      `${this.cwd}/compose.yaml`,
      JSON.stringify({ services: { db }, volumes: { data: {}, "data-renamed": {} } }),
    );
  }

  /** Changes to a copy of the project's folder. Its name is that of its application. */
  checkOut(): void {
    const copy = `${this.dir}/second/${this.name}`;
    cpSync(this.cwd, copy, { recursive: true });
    this.cwd = copy;
  }

  /** Deploys for the first time, and lets the service write. */
  async moveIn(): Promise<void> {
    await this.ok("up", "--yes", ...this.kind.flags);
    if (this.kind.isCovered) this.livePath = this.original;
    await this.serviceWrites();
  }

  async serviceWrites(): Promise<void> {
    const [id] = await this.running();
    Deno.writeTextFileSync(
      this.#files.get(id)!,
      this.marker = `written after command ${this.history.length}`,
    );
    this.mayDiffer = false;
  }

  /** Runs a command. Asserts that every container has read the marker, and that a failure has left them all running. */
  async run(...args: string[]): Promise<CliResult> {
    const before = await this.running(), result = await runCli(args, this.#world());
    this.history.push({ ...result, args });
    await this.#check();
    if (result.code !== 0) {
      assert.deepEqual(await this.running(), before, "a failed command has changed the containers");
    }
    return result;
  }

  /** Like {@linkcode run}, for a command that must succeed. */
  async ok(...args: string[]): Promise<CliResult> {
    const result = await this.run(...args);
    assert.equal(result.code, 0, "the last command has failed");
    return result;
  }

  /** Like {@linkcode runKilled}. Waits for the end of a rollout that the command has begun. */
  async kill(step: number, args: string[]): Promise<boolean> {
    const { port } = this.cluster.nodes[0].running.apiAddress;
    const isKilled = await runKilled(args, { step, port, world: this.#world() });
    this.history.push({ args, code: 137, out: "", err: `killed at step ${step}\n` });
    await until(
      "the rollout ends",
      async () => (await this.#applications()).every(({ status }) => status !== "rolling out"),
    );
    await this.#check();
    return isKilled;
  }

  /** Returns the ids of the service's running containers. */
  async running(): Promise<string[]> {
    const all = await Promise.all(this.cluster.nodes.map(({ engine }) => engine.list()));
    return all.flat().filter(({ id, status }) => this.#files.has(id) && status === "running").map(({ id }) =>
      id
    );
  }

  /** Returns a text that changes with the project's containers, volumes and records. */
  async state(): Promise<string> {
    const records = this.cluster.nodes[0].running.records.list("").filter(({ key }) =>
      key.includes(this.name)
    );
    return [await this.running(), this.#volumes(), records.map(({ key, atMs }) => key + atMs)].join();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { name } of await this.#applications()) await runCli(["down", name], this.#world());
    await new RootAccess(this.cluster.nodes[0].dataDir, this.name).putOriginalsBack();
    for (const name of this.#volumes()) await runCli(["volume", "remove", name], this.#world());
  }

  async #check(): Promise<void> {
    await untilRecordsAgree(this.cluster.nodes);
    const current = (await this.running()).map((id) => read(this.#files.get(id)));
    if (this.livePath) current.push(read(this.livePath));
    for (const text of [...this.#seen.splice(0), ...current]) {
      assert(
        this.mayDiffer || text === this.marker,
        `the service wrote "${this.marker}", and reads "${text ?? ""}"`,
      );
    }
  }

  async #applications() {
    const apps = this.cluster.nodes[0].running.methods(AppService);
    const { applications } = await apps.list(
      create(AppService.method.list.input),
      callContext(new AbortController().signal),
    );
    return applications!.map(({ name = "", status }) => ({ name, status })).filter(({ name }) =>
      name.startsWith(this.name)
    );
  }

  #volumes(): string[] {
    return this.cluster.nodes[0].running.volumeRecords.holders().map(({ name }) => name).filter((name) =>
      name.startsWith(this.name)
    );
  }

  #world(): CliWorld {
    const [{ running, dataDir }] = this.cluster.nodes;
    const env = {
      HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: dataDir,
      HOME: this.dir,
      PATH: `${this.dir}/bin`,
    };
    return { env, cwd: this.cwd, files: { [`${dataDir}/token`]: "root" } };
  }

  #fileIn(source: string): string {
    return this.kind.isFile ? source : `${source}/rows`;
  }

  /** Adds a program that answers like a Docker with the project's volume, after `docker compose down`. */
  #addDocker(): void {
    const volume = dockerVolume(`${this.name}_data`, {
      project: this.name,
      Mountpoint: `${this.dir}/docker`,
    });
    write(`${volume.Mountpoint}/rows`, this.marker);
    write(
      `${this.dir}/bin/docker`,
      `#!/bin/sh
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
}

export function write(path: string, text: string): void {
  Deno.mkdirSync(dirname(path), { recursive: true });
  Deno.writeTextFileSync(path, text);
}

function read(path: string | undefined): string | undefined {
  return path && existsSync(path) && statSync(path).isFile()
    ? Deno.readTextFileSync(path).trimEnd()
    : undefined;
}
