import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { ScheduleService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import {
  VmSpawnRequestSchema,
  type VmSpawnResponse,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { readEnvironment } from "./environment.ts";
import { containerRequest, securityRequest } from "./container_request.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { type HacFile, parseHac } from "./hac.ts";
import { healthRequest } from "./health_request.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { otherProtocolWarnings } from "./other_protocols.ts";
import { printable } from "../../output/printable.ts";
import { parseImageRef } from "../../parse/values.ts";
import type { SpawnOptions } from "./spawn_options.ts";
import { readPolicy } from "../policy/policy_file.ts";
import { ProgressView } from "../../output/progress.ts";

/** Default file for the workload description, read if neither `--hac` nor an image is given. */
const DEFAULT_HAC = "hac.toml";
const MAX_WARNING_LENGTH = 2_000;
/** Name of the containerd runtime that the original Go implementation uses for VMs. */
const VM_SHIM = "hypercore.example";
/** Hypervisors that {@linkcode VM_SHIM} supports. */
const VM_PROVIDERS = ["firecracker", "cloudhypervisor"];

/** Request to start a workload. */
export type SpawnMessage = MessageInitShape<typeof VmSpawnRequestSchema> & { imageRef: string };

/**
 * Runs `hypercore spawn`. Starts a workload, and prints its id and URL. A dry run only prints the node that would run the workload.
 */
export async function spawn(
  words: readonly string[],
  given: SpawnOptions & ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const isNamed = (given.imageRef ?? given.image ?? given.hac) !== undefined;
  const [image, ...rest] = words;
  const options = isNamed || image === undefined ? given : { ...given, imageRef: imageArgument(image) };
  const args = isNamed ? words : rest;
  const request = {
    ...spawnRequest(args, options, readHac(options, io)),
    env: await readEnvironment(options, io),
    ...securityRequest(options.securityOpt, io),
    ...await readPolicy(options.policy, io),
  };
  const api = connectApi(options, io);
  if (options.schedule !== undefined) return await schedule(options.schedule, { request, options, api, io });
  if (options.timeZone !== undefined) throw new UsageError("--time-zone needs --schedule");
  const { id, url, node } = await startWorkload(api, request, io);
  for (const warning of otherProtocolWarnings(options.ports ?? new Map())) await warn(warning, io);
  await io.out(
    options.json ? `${JSON.stringify({ id, url, node })}\n` : `${id || node}\n${url && `${url}\n`}`,
  );
  return exitCode.ok;
}

/** Validates an image reference given as an argument. Throws {@linkcode UsageError}. */
export function imageArgument(text: string): string {
  try {
    return parseImageRef(text);
  } catch (error) {
    throw new UsageError(`image: ${(error as Error).message}`, { cause: error });
  }
}

/** Creates a cron schedule for the workload. Prints the schedule's id. */
async function schedule(
  cron: string,
  { request, options, api, io }: {
    request: SpawnMessage;
    options: SpawnOptions & { json?: true };
    api: Api;
    io: Io;
  },
): Promise<number> {
  const message = { cron, timeZone: options.timeZone, request: create(VmSpawnRequestSchema, request) };
  const { id, nextRunMs } = await api.client(ScheduleService).create(message, { timeoutMs: CALL_TIMEOUT_MS })
    .catch((error) => {
      throw apiError(`Cannot schedule "${request.imageRef}"`, api, error);
    });
  const nextRunAt = new Date(Number(nextRunMs)).toISOString();
  await io.out(options.json ? `${JSON.stringify({ id, nextRunAt })}\n` : `${id}\n`);
  return exitCode.ok;
}

/** Starts a workload. Prints progress and warnings. */
export async function startWorkload(api: Api, request: SpawnMessage, io: Io): Promise<VmSpawnResponse> {
  using interrupt = untilInterrupted(io);
  const view = new ProgressView(io);
  let result: VmSpawnResponse | undefined;
  try {
    for await (
      const { event } of api.client(WorkloadService).spawn(request, {
        signal: interrupt.signal,
        timeoutMs: 0,
      })
    ) {
      if (event.case === "pull") await view.update(event.value);
      if (event.case === "step") await view.step(event.value);
      if (event.case === "result") result = event.value;
    }
  } catch (error) {
    const action = `Cannot spawn "${request.imageRef}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  } finally {
    await view.clear();
  }
  if (result === undefined) {
    throw new CommandError(`Cannot spawn "${request.imageRef}": the agent's answer has no id`);
  }
  for (const warning of result.warnings) await warn(warning, io);
  return result;
}

async function warn(text: string, io: Io): Promise<void> {
  await io.err(`warning: ${printable(text, MAX_WARNING_LENGTH)}\n`);
}

/**
 * Creates a spawn request from flags and a `hac.toml` file; flags take precedence. The caller adds the environment variables.
 * Throws {@linkcode UsageError}.
 */
export function spawnRequest(
  args: readonly string[],
  options: SpawnOptions,
  hac: HacFile,
): SpawnMessage {
  if (options.image !== undefined && options.imageRef !== undefined && options.image !== options.imageRef) {
    throw new UsageError("--image and --image-ref name two images");
  }
  const imageRef = options.imageRef ?? options.image ?? hac.ref;
  if (imageRef === undefined) {
    throw new UsageError("which image? hypercore spawn IMAGE, or a hac.toml with hardware.ref");
  }
  const milliCpus = options.cpu ?? (hac.cores === undefined ? undefined : hac.cores * 1000);
  const ports = options.ports ?? new Map();
  return {
    ...containerRequest(options),
    imageRef,
    cores: milliCpus === undefined ? 0 : Math.ceil(milliCpus / 1000),
    milliCpus: milliCpus === undefined || milliCpus % 1000 === 0 ? 0 : milliCpus,
    memory: options.mem ?? hac.memory ?? 0,
    ports: Object.fromEntries([...ports].map(([hostPort, { containerPort }]) => [hostPort, containerPort])),
    http2Ports: [...ports].filter(([, { isHttp2 }]) => isHttp2).map(([hostPort]) => hostPort),
    publish: options.publish,
    name: options.name ?? "",
    networks: [...(options.network ?? [])],
    domains: [...(options.domain ?? [])],
    responseTimeoutMs: options.responseTimeout ?? 0,
    idleTimeoutMs: options.idleTimeout ?? 0,
    sleepAfterMs: options.sleepAfter ?? 0,
    labels: labelsOf(options.label ?? []),
    runtime: runtimeOf(options, hac),
    node: options.node ?? "",
    constraints: [...(options.constraint ?? [])],
    spread: options.spread ?? "",
    requestId: options.requestId ?? "",
    args: [...args],
    tty: options.tty === true,
    stdin: options.stdin === true,
    dryRun: options.dryRun === true,
    pidsLimit: options.pidsLimit ?? 0,
    connectionsLimit: options.connectionsLimit ?? 0,
    openFilesLimit: options.openFilesLimit ?? 0,
    diskBytes: BigInt(options.disk ?? 0),
    diskBytesPerSecond: BigInt(options.diskRate ?? 0),
    restart: options.restart ?? "",
    health: healthRequest(options),
    shmSizeBytes: BigInt(options.shmSize ?? 0),
    dns: [...(options.dns ?? [])],
    mounts: [...(options.volume ?? []), ...(options.mount ?? [])],
    userns: options.userns ?? "",
    backup: options.backup,
  };
}

function labelsOf(pairs: readonly (readonly [string, string])[]): Record<string, string> {
  const labels: Record<string, string> = {};
  for (const [key, value] of pairs) {
    if (Object.hasOwn(labels, key)) throw new UsageError(`--label: "${printable(key)}" is given twice`);
    labels[key] = value;
  }
  return labels;
}

/**
 * Returns the containerd runtime for the workload. The default is {@linkcode VM_SHIM} if the `hac.toml` file names a guest kernel
 * or drive. `--runtime` and `--provider` override the default.
 */
function runtimeOf(options: SpawnOptions, hac: HacFile) {
  const chosen = Object.fromEntries(options.runtimeOption ?? []);
  if (options.provider !== undefined && options.runtime !== undefined) {
    throw new UsageError("--provider and --runtime exclude each other");
  }
  const needsVm = hac.kernel !== undefined || hac.drive !== undefined;
  const provider = options.provider ??
    (options.runtime === undefined && needsVm ? VM_PROVIDERS[0] : undefined);
  if (options.runtime === VM_SHIM || (provider !== undefined && VM_PROVIDERS.includes(provider))) {
    return { name: VM_SHIM, options: chosen, microVm: microVm(provider ?? VM_PROVIDERS[0], options, hac) };
  }
  if (provider !== undefined && provider !== "runc") {
    throw new UsageError(`--provider: "${provider}" is not one of runc, ${VM_PROVIDERS.join(", ")}`);
  }
  const name = options.runtime ?? provider;
  if (name === undefined && Object.keys(chosen).length === 0) return undefined;
  return { name: name ?? "runc", options: chosen };
}

function microVm(provider: string, options: SpawnOptions, hac: HacFile) {
  return {
    provider,
    vcpu: options.cpu === undefined ? hac.cores ?? 1 : Math.ceil(options.cpu / 1000),
    memoryInMb: options.mem ?? hac.memory ?? 512,
    hostNetDev: hac.interface ?? "",
    kernel: hac.kernel ?? "",
    rootfsPath: hac.drive ?? "",
  };
}

function readHac(options: SpawnOptions, io: Io): HacFile {
  const named = options.hac !== undefined;
  if (!named && (options.imageRef ?? options.image) !== undefined) return {};
  const path = options.hac ?? DEFAULT_HAC;
  let text: string;
  try {
    text = io.readTextFile(path);
  } catch (error) {
    if (!named && error instanceof Deno.errors.NotFound) return {};
    throw new UsageError(`Cannot read "${path}": ${(error as Error).message}`, { cause: error });
  }
  try {
    return parseHac(text);
  } catch (error) {
    throw new UsageError(`${path}: ${(error as Error).message.split("\n")[0]}`, { cause: error });
  }
}
