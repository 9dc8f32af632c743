import { readdir } from "node:fs/promises";
import { type CommandRequest, runCommand } from "../../../../runtime/lib/command.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { ignoreMissing, readIfExists } from "../../../../runtime/lib/files.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";
import { hasDockerCommand } from "../deployment/docker_command.ts";

const DAEMON_CONFIG = "/etc/docker/daemon.json";
const DEFAULT_ROOT = "/var/lib/docker";
/** Timeout for Docker commands that only query the engine, in milliseconds. */
const ANSWER_MS = 30_000;
/** Maximum size of a Docker command's output, in bytes. */
const MAX_ANSWER_BYTES = 64 << 20;
/**
 * Maximum number of names of containers, volumes or other objects that are passed to one `docker` command.
 */
const MAX_NAMES = 500;
const EMPTY_TAR = "\0".repeat(1024);
/**
 * Matches Docker's errors about a nonexistent object. Does not match the error about a missing socket, which
 * says "no such file".
 */
const MISSING = /no such (object|container|image|volume|network)|not known|network \S+ not found/i;

/** All containers and volumes of an engine. */
export interface DockerState {
  containers: readonly DockerContainer[];
  volumes: readonly DockerVolume[];
}

/** The fields of `docker container inspect` that a migration needs. */
export interface DockerContainer {
  Id: string;
  /** The container's name, with a leading slash. */
  Name: string;
  /** Id of the container's image. */
  Image: string;
  /**
   * The manifest of the container's image for its platform. Reported only by Docker 28 and later, with the
   * containerd image store.
   */
  ImageManifestDescriptor?: {
    digest: string;
    platform?: { os: string; architecture: string; variant?: string };
  };
  /**
   * `Running` is also true while the container is paused or waiting to restart. `StartedAt` is in RFC 3339
   * format.
   */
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
    /** The host ports of a running container, by container port such as `80/tcp`. */
    Ports?: Record<string, { HostPort: string }[] | null> | null;
  };
  HostConfig: {
    RestartPolicy: { Name: string; MaximumRetryCount: number };
    UsernsMode: string;
    /** `container:ID` if the container shares the network of another container. */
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
  /**
   * The container's IPv4 address; `Gateway` is the host's. Both are empty unless the container is running.
   */
  IPAddress?: string;
  Gateway?: string;
  Aliases?: string[] | null;
  Links?: string[] | null;
  IPAMConfig?: { IPv4Address?: string; IPv6Address?: string } | null;
}

/** The fields of `docker network inspect` that a migration needs. */
export interface DockerNetwork {
  Name: string;
  Driver: string;
  Internal: boolean;
  /**
   * Set for a config-only network, which holds settings and which no container can join. network_block.ts
   * creates such networks as placeholders.
   */
  ConfigOnly?: boolean;
  IPAM: { Config: { Subnet?: string; Gateway?: string }[] | null };
  Labels: Record<string, string> | null;
  Options: Record<string, string> | null;
}

/** The fields of `docker volume inspect` that a migration needs. */
export interface DockerVolume {
  Name: string;
  Driver: string;
  Mountpoint: string;
  Labels: Record<string, string> | null;
  Options: Record<string, string> | null;
}

/** The fields of `docker image inspect` that a migration needs. */
export interface DockerImage {
  Id: string;
  /** `REPOSITORY@DIGEST` for each registry that the image was pulled from or pushed to. */
  RepoDigests: string[] | null;
  /** Unpacked size of the image, in bytes. */
  Size: number;
  Config: { Volumes?: Record<string, unknown> | null; Labels?: Record<string, string> | null };
}

/** The fields of `docker info` that a migration needs. */
export interface DockerInfo {
  DockerRootDir: string;
  /** The engine's enabled security features, such as `name=userns`. */
  SecurityOptions: string[] | null;
}

/** A path in which a container differs from its image. */
export interface FileChange {
  kind: "added" | "changed" | "deleted";
  path: string;
}

/** The meaning of the first letter in each line of `docker container diff`. */
const CHANGE_KINDS = new Map<string, FileChange["kind"]>([
  ["A", "added"],
  ["C", "changed"],
  ["D", "deleted"],
]);

/**
 * A client for the Docker engine. It runs the `docker` CLI, so that the user's contexts and DOCKER_HOST
 * apply. Failures are thrown as {@linkcode CommandError}.
 */
export class DockerEngine {
  private constructor(private readonly env: Record<string, string>, private readonly cwd: Io["cwd"]) {}

  /** Returns a client, or undefined if there is no `docker` in the user's PATH. Does not start a process. */
  static find(io: Pick<Io, "environment" | "cwd">): DockerEngine | undefined {
    return hasDockerCommand(io) ? new DockerEngine(io.environment(), () => io.cwd()) : undefined;
  }

  /**
   * Returns the Docker engine's address, such as `unix:///var/run/docker.sock`. Docker need not be running.
   */
  async address(): Promise<string> {
    return (await this.#run(["context", "inspect", "--format={{.Endpoints.docker.Host}}"])).trim();
  }

  async info(): Promise<DockerInfo> {
    return parse(await this.#run(["info", "--format={{json .}}"]));
  }

  /**
   * Returns the digest of an image's manifest for a platform such as `linux/amd64`. Returns undefined if the
   * image lacks that platform, or Docker is too old to report it.
   */
  async manifestOf(id: string, platform: string): Promise<string | undefined> {
    const args = ["image", "inspect", `--platform=${platform}`, "--format={{.Id}}", id];
    return (await this.#run(args, { harmless: /platform|usage|--help/i })).trim() || undefined;
  }

  /** Returns the distinct values of a label across all containers and networks. */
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

  /** Returns all containers, including stopped ones. */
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

  /**
   * Returns the tagged images that Compose has built for `project`, or for all projects if it is omitted. The
   * newest come first.
   */
  async builtImages(project?: string): Promise<DockerImage[]> {
    const label = `com.docker.compose.project${project === undefined ? "" : `=${project}`}`;
    const filters = ["--filter=dangling=false", `--filter=label=${label}`];
    return await this.inspect("image", await this.#list(["image", "ls", ...filters]));
  }

  /** Returns how a container's own file system, without its mounts, differs from the container's image. */
  async changedFiles(id: string): Promise<FileChange[]> {
    return (await this.#run(["container", "diff", "--", id])).split("\n").flatMap((line) => {
      const kind = CHANGE_KINDS.get(line[0]);
      // Docker does not escape the line breaks in a file's name, so a line can also be the rest of a name.
      return kind !== undefined && line.startsWith(" /", 1) ? { kind, path: line.slice(2) } : [];
    });
  }

  /** Inspects Docker objects by name or id. Omits objects that do not exist. */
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
   * Runs a `docker` command that changes something, without a timeout. Ctrl-C does not kill the command. If
   * it did, the engine would still finish the operation, and might stop a container right after the rollback
   * has found it running and left it alone.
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

  /**
   * Runs `docker compose` and returns its output. There is no timeout, because it may pull and build. `home`
   * is the directory that `~` expands to.
   */
  async compose(
    args: readonly string[],
    { home, signal }: { home: string | undefined; signal: AbortSignal },
  ): Promise<string> {
    // Keep this user's Docker configuration even if HOME changes, because Docker runs the plugins and
    // credential helpers that it names.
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
    const failure = (reason: string) =>
      new CommandError(`${commandLine`docker ${args[0]}`}: ${printable(reason, 500)}`);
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

/** Whether a {@linkcode DockerEngine} call failed because the Docker daemon is not running. */
export function isEngineStopped({ message }: Error): boolean {
  return /(cannot|failed to) connect to the docker/i.test(message);
}

/**
 * Returns an error handler that ignores a stopped Docker daemon. It throws for any other error, because
 * containers may then be running unseen.
 */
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

/** Returns the data directory of this machine's Docker engine. */
export function dataRoot(io: Pick<Io, "readTextFile">): string {
  try {
    return JSON.parse(io.readTextFile(DAEMON_CONFIG))["data-root"] || DEFAULT_ROOT;
  } catch {
    return DEFAULT_ROOT; // daemon.json is missing, as on most machines, or unreadable
  }
}

/**
 * Reads the containers from Docker's data directory, for when the daemon is down. Containers can keep running
 * without the daemon, or start when it starts.
 */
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
