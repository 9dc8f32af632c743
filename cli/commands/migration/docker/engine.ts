import { readdir } from "node:fs/promises";
import { type CommandRequest, runCommand } from "../../../../runtime/lib/command.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { ignoreMissing, readIfExists } from "../../../../runtime/lib/files.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";

const DAEMON_CONFIG = "/etc/docker/daemon.json";
const DEFAULT_ROOT = "/var/lib/docker";
/** Time for an answer that needs no work of the engine, milliseconds. */
const ANSWER_MS = 30_000;
/** Maximum size of an answer, bytes. */
const MAX_ANSWER_BYTES = 64 << 20;
/** Maximum number of objects in one command line. */
const MAX_NAMES = 500;
const EMPTY_TAR = "\0".repeat(1024);
/** Errors about an object that does not exist. That about a missing socket has "no such file". */
const MISSING = /no such (object|container|image|volume|network)|not known|network \S+ not found/i;

/** All containers and volumes of an engine. */
export interface DockerState {
  containers: readonly DockerContainer[];
  volumes: readonly DockerVolume[];
}

/** The part of `docker container inspect` that a move needs. */
export interface DockerContainer {
  Id: string;
  /** With a leading slash. */
  Name: string;
  /** Id of its image. */
  Image: string;
  /** The manifest of that image for its platform. Only Docker 28 and later report it, with the containerd image store. */
  ImageManifestDescriptor?: {
    digest: string;
    platform?: { os: string; architecture: string; variant?: string };
  };
  /** `Running` is also true while it is paused or waits for a restart. `StartedAt` is as in RFC 3339. */
  State: { Running: boolean; Paused: boolean; StartedAt: string; Pid?: number; Health?: { Status: string } };
  Config: {
    Hostname: string;
    Image: string;
    Labels: Record<string, string> | null;
    Env?: string[] | null;
    Cmd?: string[] | null;
    User?: string;
    Volumes?: Record<string, unknown> | null;
  };
  NetworkSettings?: {
    Networks: Record<string, DockerEndpoint> | null;
    /** The host ports that a running container has, by its own ports such as `80/tcp`. */
    Ports?: Record<string, { HostPort: string }[] | null> | null;
  };
  HostConfig: {
    RestartPolicy: { Name: string; MaximumRetryCount: number };
    UsernsMode: string;
    /** `container:ID` if it has the network of another container. */
    NetworkMode?: string;
    Mounts?: { Target: string; VolumeOptions?: { Subpath?: string } }[] | null;
    Tmpfs?: Record<string, string> | null;
    VolumesFrom?: string[] | null;
    PortBindings: Record<string, { HostPort: string }[] | null> | null;
  };
  Mounts: { Type: string; Name?: string; Source: string; Destination: string; RW: boolean }[];
}

/** The settings of a container in a network. */
interface DockerEndpoint {
  /** IPv4 addresses of the container, and of the machine; empty unless the container runs. */
  IPAddress?: string;
  Gateway?: string;
  Aliases?: string[] | null;
  Links?: string[] | null;
  IPAMConfig?: { IPv4Address?: string; IPv6Address?: string } | null;
}

/** The part of `docker network inspect` that a move needs. */
export interface DockerNetwork {
  Name: string;
  Driver: string;
  Internal: boolean;
  /** Set for a network that only holds settings, such as a placeholder of network_barrier.ts. */
  ConfigOnly?: boolean;
  IPAM: { Config: { Subnet?: string; Gateway?: string }[] | null };
  Labels: Record<string, string> | null;
  Options: Record<string, string> | null;
}

/** The part of `docker volume inspect` that a move needs. */
export interface DockerVolume {
  Name: string;
  Driver: string;
  Mountpoint: string;
  Labels: Record<string, string> | null;
  Options: Record<string, string> | null;
}

/** The part of `docker image inspect` that a move needs. */
export interface DockerImage {
  Id: string;
  /** `REPOSITORY@DIGEST` for each registry from which it was pulled, or to which it was pushed. */
  RepoDigests: string[] | null;
  /** Unpacked size, bytes. */
  Size: number;
  Config: { Volumes?: Record<string, unknown> | null; Labels?: Record<string, string> | null };
}

/** The part of `docker info` that a move needs. */
export interface DockerInfo {
  DockerRootDir: string;
  /** Such as `name=userns`. */
  SecurityOptions: string[] | null;
}

/** Docker's engine, through the program `docker`, which knows the user's contexts and DOCKER_HOST. Failures are {@linkcode CommandError}s. */
export class DockerEngine {
  private constructor(private readonly env: Record<string, string>, private readonly cwd: Io["cwd"]) {}

  /** Returns undefined if the user's PATH has no `docker`. Starts no process. */
  static find(io: Pick<Io, "environment" | "cwd">): DockerEngine | undefined {
    const env = io.environment();
    return (env.PATH ?? "").split(":").some((dir) => isFile(`${dir}/docker`))
      ? new DockerEngine(env, () => io.cwd())
      : undefined;
  }

  /** Returns the engine's address, such as `unix:///var/run/docker.sock`. The engine need not run. */
  async address(): Promise<string> {
    return (await this.#run(["context", "inspect", "--format={{.Endpoints.docker.Host}}"])).trim();
  }

  async info(): Promise<DockerInfo> {
    return parse(await this.#run(["info", "--format={{json .}}"]));
  }

  /** Returns the digest of an image's manifest for a platform such as `linux/amd64`; undefined if it has none, or Docker is too old to tell. */
  async manifestOf(id: string, platform: string): Promise<string | undefined> {
    const args = ["image", "inspect", `--platform=${platform}`, "--format={{.Id}}", id];
    return (await this.#run(args, { harmless: /platform|usage|--help/i })).trim() || undefined;
  }

  /** Returns the values that a label has on containers and networks, each once. */
  async labelValues(label: string): Promise<string[]> {
    const flags = [`--filter=label=${label}`, `--format={{.Label "${label}"}}`];
    const lists = await Promise.all([
      this.#run(["ps", "--all", ...flags]),
      this.#run(["network", "ls", ...flags]),
    ]);
    return [...new Set(lists.flatMap((list) => list.split("\n")).filter(Boolean))].sort();
  }

  /** Returns the names of the networks with a label, which is `KEY` or `KEY=VALUE`. */
  async networks(label: string): Promise<string[]> {
    const names = await this.#run(["network", "ls", `--filter=label=${label}`, "--format={{.Name}}"]);
    return names.split("\n").filter(Boolean);
  }

  async allNetworks(): Promise<DockerNetwork[]> {
    return await this.inspect("network", await this.#list(["network", "ls"]));
  }

  /** Returns all containers, also the stopped ones. */
  async containers(): Promise<DockerContainer[]> {
    return await this.inspect("container", await this.#list(["ps", "--all"]));
  }

  async state(): Promise<DockerState> {
    const [containers, volumes] = await Promise.all([
      this.containers(),
      this.#list(["volume", "ls"]).then((names) => this.inspect("volume", names)),
    ]);
    return { containers, volumes };
  }

  /** Returns the tagged images that Compose has built for a project, or for any, the newest first. */
  async builtImages(project?: string): Promise<DockerImage[]> {
    const label = `com.docker.compose.project${project === undefined ? "" : `=${project}`}`;
    const filters = ["--filter=dangling=false", `--filter=label=${label}`];
    return await this.inspect("image", await this.#list(["image", "ls", ...filters]));
  }

  /** Returns those of the objects that exist. */
  inspect(kind: "container", names: readonly string[]): Promise<DockerContainer[]>;
  inspect(kind: "volume", names: readonly string[]): Promise<DockerVolume[]>;
  inspect(kind: "network", names: readonly string[]): Promise<DockerNetwork[]>;
  inspect(kind: "image", names: readonly string[]): Promise<DockerImage[]>;
  async inspect(kind: string, names: readonly string[]): Promise<unknown[]> {
    const found: unknown[] = [];
    for (let at = 0; at < names.length; at += MAX_NAMES) {
      const args = [kind, "inspect", "--", ...names.slice(at, at + MAX_NAMES)];
      found.push(...parse<unknown[]>(await this.#run(args, { harmless: MISSING })));
    }
    return found;
  }

  /**
   * Runs a command that changes containers, without a deadline. Ctrl-C does not reach it: the engine would go on without its client,
   * and stop a container that we have meanwhile found running.
   */
  async change(args: readonly string[]): Promise<void> {
    await this.#run(args, { isChange: true });
  }

  /** Loads an image archive. */
  async load(archive: AsyncIterable<Uint8Array>): Promise<void> {
    await this.#run(["load", "--quiet"], { isChange: true, stdinStream: archive });
  }

  /** Creates an image without files. */
  async createEmptyImage(name: string): Promise<void> {
    await this.#run(["import", "-", name], { isChange: true, stdin: EMPTY_TAR });
  }

  /** Runs `docker compose` without a deadline, since it may pull and build. Returns its output. `home` is the directory that `~` means. */
  async compose(
    args: readonly string[],
    { home, signal }: { home: string | undefined; signal: AbortSignal },
  ): Promise<string> {
    // Docker runs plugins and credential helpers from its configuration, so that must not come from another user's directory.
    const config = this.env.DOCKER_CONFIG || `${this.env.HOME ?? "/root"}/.docker`;
    const limits = { timeoutMs: Infinity, maxOutputBytes: MAX_ANSWER_BYTES, keepsLastErrors: true, signal };
    const { code, stdout, stderr } = await runCommand({
      program: "docker",
      args: ["compose", ...args],
      env: { ...this.env, ...home && { HOME: home, DOCKER_CONFIG: config } },
      cwd: this.cwd(),
      ...limits,
    });
    if (code === 0) return stdout;
    throw new CommandError(`docker compose: ${printable(stderr.trim().split("\n").at(-1)!, 500)}`);
  }

  async #list(args: readonly string[]): Promise<string[]> {
    return (await this.#run([...args, "--quiet"])).split("\n").filter((line) => line !== "");
  }

  async #run(
    args: readonly string[],
    { harmless, isChange = false, ...input }: Pick<CommandRequest, "stdin" | "stdinStream"> & {
      harmless?: RegExp;
      isChange?: boolean;
    } = {},
  ): Promise<string> {
    const [program, ...rest] = [...isChange ? ["setsid", "--wait"] : [], "docker", ...args];
    const failure = (reason: string) => new CommandError(`docker ${args[0]}: ${printable(reason, 500)}`);
    const { code, stdout, stderr } = await runCommand({
      program,
      args: rest,
      ...input,
      env: this.env,
      timeoutMs: isChange ? Infinity : ANSWER_MS,
      maxOutputBytes: MAX_ANSWER_BYTES,
    }).catch((error) => {
      throw failure(reasonOf(error));
    });
    const errors = stderr.split("\n").filter((line) => line !== "" && !line.startsWith("WARNING"));
    const error = errors.find((line) => !harmless?.test(line));
    if (code === 0 || (error === undefined && errors.length > 0)) return stdout;
    throw failure(error ?? `it exited with code ${code}`);
  }
}

/** Reports whether a call of {@linkcode DockerEngine} has failed because no engine runs. */
export function isEngineStopped({ message }: Error): boolean {
  return /(cannot|failed to) connect to the docker/i.test(message);
}

/** Returns a handler that ignores a stopped engine. For any other error it throws, since containers may run that nobody can see. */
export function ignoreStopped(action: string): (cause: Error) => undefined {
  return (cause) => {
    if (isEngineStopped(cause)) return undefined;
    throw new CommandError(
      `${action}: Docker cannot tell which files its containers use (${cause.message}); repair Docker, or stop it`,
      exitCode.failed,
      { cause },
    );
  };
}

/** Returns the folder in which this machine's engine stores its data. */
export function dataRoot(io: Pick<Io, "readTextFile">): string {
  try {
    return JSON.parse(io.readTextFile(DAEMON_CONFIG))["data-root"] || DEFAULT_ROOT;
  } catch {
    return DEFAULT_ROOT; // most machines have no such file
  }
}

/** Reads the containers from Docker's disk. They can outlive their engine, or start with it. */
export async function storedContainers(io: Pick<Io, "readTextFile">): Promise<DockerContainer[]> {
  const dir = `${dataRoot(io)}/containers`;
  const ids = await readdir(dir).catch(ignoreMissing) ?? [];
  const texts = await Promise.all(ids.map((id) => readIfExists(`${dir}/${id}/config.v2.json`)));
  return texts.flatMap((text) => text ? JSON.parse(text) : [])
    .map((each) => ({ ...each, Mounts: Object.values(each.MountPoints ?? {}) }));
}

function parse<T>(json: string): T {
  try {
    return JSON.parse(json);
  } catch (cause) {
    throw new CommandError("the docker command did not print valid JSON", exitCode.failed, { cause });
  }
}

function isFile(path: string): boolean {
  try {
    return Deno.statSync(path).isFile;
  } catch {
    return false; // also a folder of the PATH that the user may not search
  }
}
