import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { containerdConfig } from "../../runtime/containerd/private_containerd.ts";
import { parseReference } from "../../runtime/image/reference.ts";
import type { CommandResult } from "../../runtime/lib/command.ts";
import { sweepContainerd } from "./containerd.ts";
import type { TestHost } from "./host.ts";
import { dockerArchiveTar, ociLayoutTar, type TestImage, type TestIndex } from "./images.ts";
import { TestLan } from "./lan.ts";
import { makeStateDir } from "./state_dir.ts";
import { DEADLINE_MS, until } from "./until.ts";

/** Starts the daemons in new namespaces. Its arguments are the directory and the host name. containerd ends with dockerd. */
const START_SCRIPT = `set -e
exec >>"$1/log" 2>&1
mount -t tmpfs -o mode=755 tmpfs /run
hostname "$2"
setpriv --pdeathsig KILL containerd --config "$1/containerd.toml" &
exec dockerd --config-file "$1/daemon.json"`;

/** Whether the tests run with the newest Docker, and with the containerd image store that new installations have; see tools/docker.sh. */
export const IS_NEWEST_DOCKER = Boolean(Deno.env.get("NEWEST_DOCKER"));

export interface TestDockerOptions {
  /** n1 by default. */
  hostname?: string;
  /** Path of a program named `docker-compose` to use instead of Debian's. */
  compose?: string;
  /** Namespace of containerd; a random one by default. */
  namespace?: string;
  /** Command that runs the daemons; none by default. */
  wrapper?: readonly string[];
  /** Further entries of daemon.json. */
  settings?: Readonly<Record<string, unknown>>;
}

/**
 * Docker Engine with Compose in the network of a host, with its own containerd, mounts, host name and directory, and otherwise with default
 * settings. Dispose kills it with its containers, and removes their files; interfaces and firewall rules end with the host.
 *
 * @example
 * ```ts ignore
 * await using host = await TestHost.create();
 * await using docker = await TestDocker.start(host);
 * await docker.load(busyboxImage(), "test/web:1");
 * await docker.ok("compose", "--file", file, "up", "--detach");
 * ```
 */
export class TestDocker implements AsyncDisposable {
  /** Namespace of containerd, and parent of the containers' cgroups. */
  readonly namespace: string;
  /** dockerd, while it runs. */
  #process?: Deno.ChildProcess;

  private constructor(
    public host: TestHost,
    readonly dir: string,
    private readonly binDir: string,
    private readonly options: TestDockerOptions,
  ) {
    this.namespace = options.namespace ?? `docker-${crypto.randomUUID().slice(0, 8)}`;
  }

  /** Resolves once the engine responds. The caller disposes the host. Throws if Docker cannot be downloaded or does not start. */
  static async start(
    host: TestHost,
    options: TestDockerOptions = {},
  ): Promise<TestDocker> {
    const binDir = await downloadDocker();
    await using undo = new AsyncDisposableStack();
    const docker = undo.use(new TestDocker(host, await makeStateDir("hc-docker-"), binDir, options));
    await docker.#configure(options.compose === undefined ? binDir : dirname(options.compose));
    await docker.#run();
    undo.move();
    return docker;
  }

  /** Path of `docker`. */
  get program(): string {
    return `${this.binDir}/docker`;
  }

  /** Environment variables with which `docker` reaches this engine. */
  get cliEnv(): Record<string, string> {
    return { DOCKER_HOST: `unix://${this.#socket}`, DOCKER_CONFIG: this.dir };
  }

  /** Runs `docker` with these arguments, and with additional environment variables. */
  cli(args: readonly string[], options: { env?: Record<string, string> } = {}): Promise<CommandResult> {
    return this.host.runCommand({
      program: this.program,
      args,
      env: { ...this.cliEnv, ...options.env },
      timeoutMs: DEADLINE_MS,
    });
  }

  /** Runs `docker` and returns its output. Throws if it fails. */
  async ok(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.cli(args);
    if (code !== 0) throw new Error(`docker ${args.join(" ")} ended with ${code}: ${stderr}${stdout}`);
    return stdout;
  }

  /** Loads an image under a name. An index needs the containerd image store. */
  async load(image: TestImage | TestIndex, name: string): Promise<void> {
    const file = `${this.dir}/image-${crypto.randomUUID()}.tar`;
    const archive = image.kind === "index"
      ? ociLayoutTar([{ image, name: parseReference(name).name }])
      : dockerArchiveTar([{ image, names: [name] }]);
    await Deno.writeFile(file, archive);
    await this.ok("load", "--input", file);
    await Deno.remove(file);
  }

  /** Returns the main process of a running container whose name contains `name`; undefined if there is none. */
  async pidOf(name: string): Promise<number | undefined> {
    const [id] = (await this.ok("ps", "--quiet", "--filter", `name=${name}`)).split("\n");
    return id === "" ? undefined : Number(await this.ok("inspect", "--format", "{{.State.Pid}}", id));
  }

  /** Shuts the engine down as systemd does, which stops its containers. Runs `meanwhile`, and starts it again. */
  async restart(meanwhile?: () => Promise<void>): Promise<void> {
    this.#process!.kill("SIGTERM");
    await this.#process!.status;
    try {
      await meanwhile?.();
    } finally {
      await this.#run();
    }
  }

  /** Starts the engine on the host that replaces its own after a power cut. No container may have run then. */
  async bootOn(host: TestHost): Promise<void> {
    this.host = host;
    await this.#run();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#process?.kill("SIGKILL");
    await this.#process?.status;
    await sweepContainerd({ dir: this.dir, socket: this.#containerdSocket, namespaces: [this.namespace] });
  }

  get #socket(): string {
    return `${this.dir}/docker.sock`;
  }

  get #containerdSocket(): string {
    return `${this.dir}/containerd.sock`;
  }

  async #configure(pluginDir: string): Promise<void> {
    const { dir } = this, socket = this.#containerdSocket;
    const files = {
      "containerd.toml": containerdConfig({
        root: `${dir}/containerd`,
        state: "/run/containerd",
        opt: `${dir}/opt`,
        socket,
      }),
      "daemon.json": JSON.stringify({
        "data-root": `${dir}/data`,
        // The second socket is in the engine's own /run, for containers that mount it.
        "hosts": [`unix://${this.#socket}`, "unix:///run/docker.sock"],
        "containerd": socket,
        "containerd-namespace": this.namespace,
        "cgroup-parent": `/${this.namespace}`,
        "features": { "containerd-snapshotter": IS_NEWEST_DOCKER },
        ...this.options.settings,
      }),
      "config.json": JSON.stringify({ cliPluginsExtraDirs: [pluginDir] }),
    };
    for (const [name, text] of Object.entries(files)) await Deno.writeTextFile(`${dir}/${name}`, text);
  }

  async #run(): Promise<void> {
    const { hostname = "n1", wrapper = [] } = this.options;
    this.#process = this.host.spawn("unshare", [
      ...["--mount", "--uts", "--propagation", "slave"],
      ...wrapper,
      ...["sh", "-c", START_SCRIPT, "docker", this.dir, hostname],
    ], { stdin: "null", clearEnv: true, env: { PATH: `${this.binDir}:${Deno.env.get("PATH")}` } });
    void this.#process.status.then(() => this.#process = undefined);
    await until("Docker responds", async () => {
      if (this.#process === undefined) {
        throw new Error(`Cannot start Docker: ${(await Deno.readTextFile(`${this.dir}/log`)).slice(-2000)}`);
      }
      return existsSync(this.#socket) && (await this.cli(["version"])).code === 0;
    });
  }
}

/** Joins the engines on the first hosts of a {@linkcode TestLan}, in their order, to a Swarm. The first one is its manager. */
export async function formSwarm([manager, ...workers]: readonly TestDocker[]): Promise<void> {
  await manager.ok("swarm", "init", "--advertise-addr", TestLan.address(0));
  const token = (await manager.ok("swarm", "join-token", "--quiet", "worker")).trim();
  for (const worker of workers) await worker.ok("swarm", "join", "--token", token, TestLan.address(0));
}

/** Returns the directory with Docker's programs, which only the first call on a machine downloads. */
export async function downloadDocker(): Promise<string> {
  const script = new URL("../../tools/docker.sh", import.meta.url).pathname;
  const { success, stdout, stderr } = await new Deno.Command(script).output();
  if (!success) throw new Error(`Cannot download Docker: ${new TextDecoder().decode(stderr)}`);
  return new TextDecoder().decode(stdout).trim();
}
