import { create } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  type VmSpawnResponse,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PoolService } from "../../../proto/gen/hypercore/v1/pool_pb.ts";
import { ScheduleService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { LineError } from "../../../runtime/lib/text_files/decode.ts";
import { type Api, apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import { ProgressView } from "../../output/progress.ts";
import { securityRequest } from "../../parse/container_options.ts";
import { orUsageError, parseImageRef, type PortTarget } from "../../parse/values.ts";
import { readPolicy } from "../../options/policy_file.ts";
import { readEnvironment } from "./environment.ts";
import { withChangeConsent } from "../apps/rollout/change_consent.ts";
import { type HacFile, hacWarnings, parseHac } from "../../parse/hac.ts";
import { type SpawnMessage, type SpawnOptions, spawnRequest } from "../../options/spawn.ts";

/** Default file for the workload description, read if neither `--hac` nor an image is given. */
const DEFAULT_HAC = "hac.toml";
const MAX_WARNING_LENGTH = 2_000;
/** Protocols other than HTTP, by their default port. */
const OTHER_PROTOCOLS: ReadonlyMap<number, string> = new Map([
  [21, "FTP"],
  [22, "SSH"],
  [25, "SMTP"],
  [53, "DNS"],
  [1433, "SQL Server"],
  [1521, "Oracle"],
  [1883, "MQTT"],
  [3306, "MySQL"],
  [4222, "NATS"],
  [5432, "PostgreSQL"],
  [5672, "AMQP"],
  [6379, "Redis"],
  [9042, "Cassandra"],
  [9092, "Kafka"],
  [11211, "Memcached"],
  [27017, "MongoDB"],
]);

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
  const hac = readHac(options, io);
  for (const warning of hacWarnings(hac)) await warn(warning, io);
  const request = {
    ...spawnRequest(args, options, hac),
    env: await readEnvironment(options, io),
    ...securityRequest(options.securityOpt, io),
    ...await readPolicy(options.policy, io),
  };
  const api = connectApi(options, io);
  if (options.pool !== undefined && options.schedule !== undefined) {
    throw new UsageError("--pool cannot be combined with --schedule");
  }
  if (options.schedule !== undefined) return await schedule(options.schedule, { request, options, api, io });
  if (options.timeZone !== undefined) throw new UsageError("--time-zone needs --schedule");
  if (options.pool !== undefined) return await createPool(options.pool, { request, options, api, io });
  const { id, url, node } = await startWorkload(api, request, io);
  for (const warning of otherProtocolWarnings(options.ports ?? new Map())) await warn(warning, io);
  await io.out(
    options.json ? `${JSON.stringify({ id, url, node })}\n` : `${id || node}\n${url && `${url}\n`}`,
  );
  return exitCode.ok;
}

/** Validates an image reference given as an argument. Throws {@linkcode UsageError}. */
export function imageArgument(text: string): string {
  return orUsageError(() => parseImageRef(text), "image");
}

interface SpawnCall {
  request: SpawnMessage;
  options: SpawnOptions & { json?: true };
  api: Api;
  io: Io;
}

/** Creates or replaces a pool. Prints the pool's id. */
async function createPool(size: number, { request: given, options, api, io }: SpawnCall): Promise<number> {
  const request = create(VmSpawnRequestSchema, given);
  // Other flags and hac.toml imply a runtime, but only an explicit choice may weaken a pool's isolation.
  if (request.runtime && options.runtime === undefined && options.provider !== "runc") {
    request.runtime.name = "";
  }
  const { id } = await api.client(PoolService).create({ size, request }, { timeoutMs: CALL_TIMEOUT_MS })
    .catch(api.failure(`Cannot create a pool of "${request.imageRef}"`));
  await io.out(options.json ? `${JSON.stringify({ id })}\n` : `${id}\n`);
  return exitCode.ok;
}

/** Creates a cron schedule for the workload. Prints the schedule's id. */
async function schedule(cron: string, { request, options, api, io }: SpawnCall): Promise<number> {
  const message = { cron, timeZone: options.timeZone, request: create(VmSpawnRequestSchema, request) };
  const action = `Cannot schedule "${request.imageRef}"`;
  const createSchedule = ({ allowsSharedWrites }: { allowsSharedWrites?: boolean }) =>
    api.client(ScheduleService).create({ ...message, allowsSharedWrites }, { timeoutMs: CALL_TIMEOUT_MS })
      .catch((error) => {
        throw apiError(action, api, error);
      });
  const { id, nextRunMs } = await withChangeConsent(createSchedule, {
    action,
    options,
    io,
    isSchedule: true,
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
    throw new CommandError(`Cannot spawn "${request.imageRef}": the agent's response contains no id`);
  }
  for (const warning of result.warnings) await warn(warning, io);
  return result;
}

async function warn(text: string, io: Io): Promise<void> {
  await io.err(`warning: ${printable(text, MAX_WARNING_LENGTH)}\n`);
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
    const message = error instanceof LineError
      ? error.messageIn(path)
      : `${path}: ${(error as Error).message}`;
    throw new UsageError(message, { cause: error });
  }
}

/**
 * Returns a warning for each entry of `--ports` whose container port usually serves a protocol other than HTTP. Such ports need
 * `--publish`.
 */
export function otherProtocolWarnings(ports: ReadonlyMap<number, PortTarget>): string[] {
  return [...ports].flatMap(([hostPort, { containerPort }]) => {
    const protocol = OTHER_PROTOCOLS.get(containerPort);
    if (protocol === undefined) return [];
    const pair = `${hostPort}:${containerPort}`;
    return `${commandLine`--ports ${pair}`} serves HTTP only; ${protocol} clients need ${commandLine`--publish ${pair}`}`;
  });
}
