/**
 * The part of barrier.ts that outlasts `docker system prune`, and needs no container. Config-only networks take the names of a project's own
 * networks. Compose 2 refuses them for their label, no container can join them, and no prune removes them.
 */

import { AbortScope } from "../../../../runtime/lib/async.ts";
import { composeFlags } from "../../project.ts";
import type { ProjectSource } from "../../apps/deployment/deployment.ts";
import { type DockerContainer, DockerEngine } from "./engine.ts";
import { labelOf } from "./project.ts";

/** Label of a placeholder, with the name of the application. */
export const LABEL = "hypercore.moved";
/** The error of Compose 2 shows this. */
const HINT = "moved to Hypercore: use hypercore up, or hypercore down [--to-docker]";
/** Time for Compose to read a project, milliseconds. */
const CONFIG_MS = 30_000;

/** The part of `docker compose config` that a move needs. */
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

/** Returns the shell commands with which Docker alone starts a blocked project, in its folder. */
export function unblockCommands(application: string): string[] {
  const filter = `--filter label=${LABEL}=${application}`;
  return [
    `docker container prune --force ${filter}`,
    `docker network ls --quiet ${filter} | xargs -r docker network rm`,
    "docker compose up -d --force-recreate",
  ];
}

/** Returns the names of a project's own networks that none of the `others` has joined. */
export function networksToBlock(config: ComposeConfig, others: readonly DockerContainer[]): string[] {
  const joined = others.filter((each) => each.State.Running || labelOf(each, "oneoff") !== "True")
    .flatMap(({ NetworkSettings }) => Object.keys(NetworkSettings?.Networks ?? {}));
  return Object.values(config.networks ?? {}).filter(({ name, external }) =>
    !external && !joined.includes(name)
  )
    .map(({ name }) => name);
}

/** Replaces a network of Compose, if it exists, by a placeholder. Can be repeated. Throws `CommandError`. */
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

/** Removes the placeholders of an application. Throws `CommandError`. */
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

/** Makes a stopped container forget the id of a removed network, so that it starts in the next one of that name. */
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
