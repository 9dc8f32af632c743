/**
 * Keeps Docker Compose from starting a migrated project even after `docker system prune` has removed the
 * placeholder containers of docker_block.ts. Config-only networks occupy the names of the project's own
 * networks. Compose 2 rejects them because of their label, no container can join them, and prune does not
 * remove them.
 */

import { AbortScope } from "../../../../runtime/lib/async.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { composeFlags } from "../../../current_project/mod.ts";
import type { ProjectSource } from "../deployment/deployment.ts";
import { type DockerContainer, DockerEngine } from "./engine.ts";
import { labelOf } from "./project.ts";

/** Label of placeholder containers and networks. Its value is the application's name. */
export const LABEL = "hypercore.moved";
/**
 * A hint for users who run `docker compose up` on a migrated project. It is stored as a label on the network
 * that blocks the project, because Compose 2 prints that label's value in its error message.
 */
const HINT = "moved to Hypercore: use hypercore up, or hypercore down [--to-docker]";
/** Timeout for `docker compose config`, in milliseconds. */
const CONFIG_MS = 30_000;

/** The fields of `docker compose config` that a migration needs. */
export interface ComposeConfig {
  name: string;
  services: Record<string, ComposeService>;
  networks?: Record<string, { name: string; external?: boolean }>;
  volumes?: Record<string, { name: string; external?: boolean }>;
}

interface ComposeService {
  image?: string;
  container_name?: string;
  profiles?: string[];
  network_mode?: string;
  networks?: Record<string, unknown>;
  /** `published` is a port or a range such as `8000-8009`. */
  ports?: { published?: string | number; host_ip?: string; protocol?: string }[];
  scale?: number;
  deploy?: { replicas?: number };
}

/** Returns a project as Compose reads it, with all profiles. Throws if Compose cannot. */
export async function composeConfig({ options, io }: ProjectSource): Promise<ComposeConfig> {
  const args = [...composeFlags(options, io), "--profile=*", "config", "--format=json"];
  using scope = new AbortScope([], { timeoutMs: CONFIG_MS });
  return JSON.parse(
    await DockerEngine.find(io)!.compose(args, { home: options.userHome, signal: scope.signal }),
  );
}

/**
 * Returns the shell commands that unblock and start a project using only Docker. They must be run in the
 * project directory.
 */
export function unblockCommands(application: string): string[] {
  const filter = ["--filter", `label=${LABEL}=${application}`];
  return [
    commandLine`docker container prune --force ${filter}`,
    commandLine`docker network ls --quiet ${filter} | xargs -r docker network rm`,
    "docker compose up -d --force-recreate",
  ];
}

/** Returns the names of a project's own networks that none of the containers in `others` has joined. */
export function networksToBlock(config: ComposeConfig, others: readonly DockerContainer[]): string[] {
  const joined = others.filter((each) => each.State.Running || labelOf(each, "oneoff") !== "True")
    .flatMap(({ NetworkSettings }) => Object.keys(NetworkSettings?.Networks ?? {}));
  return Object.values(config.networks ?? {}).filter(({ name, external }) =>
    !external && !joined.includes(name)
  )
    .map(({ name }) => name);
}

/**
 * Keeps Docker Compose from using a network's name, by creating a placeholder network with that name. Removes
 * Compose's own network first if it exists. Idempotent. Throws `CommandError`.
 */
export async function blockNetwork(
  name: string,
  { application, engine }: { application: string; engine: DockerEngine },
): Promise<void> {
  if ((await engine.networks(`${LABEL}=${application}`)).includes(name)) return;
  if ((await engine.networks("com.docker.compose.network")).includes(name)) {
    await engine.change(["network", "rm", "--", name]);
  }
  const labels = [`--label=${LABEL}=${application}`, `--label=com.docker.compose.network=${HINT}`];
  await engine.change(["network", "create", "--config-only", ...labels, "--", name]);
}

/** Removes an application's placeholder networks. Throws `CommandError`. */
export async function unblockNetworks(
  containers: readonly DockerContainer[],
  { application, engine }: { application: string; engine: DockerEngine },
): Promise<void> {
  const names = await engine.networks(`${LABEL}=${application}`);
  for (const name of names) {
    await engine.change(["network", "rm", "--", name]);
    for (const container of containers) await rejoin(container, { name, engine });
  }
}

/**
 * Reconnects a stopped Docker container to a network by the network's name. The container then forgets the id
 * of the network that was removed, and can start once a new network with that name exists.
 */
async function rejoin(
  { Id, NetworkSettings }: DockerContainer,
  { name, engine }: { name: string; engine: DockerEngine },
): Promise<void> {
  const endpoint = NetworkSettings?.Networks?.[name];
  if (endpoint === undefined) return;
  const { Aliases, Links, IPAMConfig } = endpoint;
  const flags = [
    ...(Aliases ?? []).map((alias) => `--alias=${alias}`),
    ...(Links ?? []).map((link) => `--link=${link}`),
    ...IPAMConfig?.IPv4Address ? [`--ip=${IPAMConfig.IPv4Address}`] : [],
    ...IPAMConfig?.IPv6Address ? [`--ip6=${IPAMConfig.IPv6Address}`] : [],
  ];
  await engine.change(["network", "connect", ...flags, "--", name, Id]);
}
