import { resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { ClusterService, JobSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { readPolicy } from "../../options/policy_file.ts";
import { securityRequest } from "../../parse/container_options.ts";
import { attachCall } from "./attach.ts";
import { readEnvironment } from "./environment.ts";
import { failureCode } from "./exec.ts";
import { detachKeysOf, runSession, type SessionEnd, streamsOf } from "./session.ts";
import { imageArgument, startWorkload } from "./spawn.ts";
import { type RunOptions, spawnRequest } from "../../options/spawn.ts";
import { composeInput, findProject, type Lookup } from "../../current_project/mod.ts";

/** Runs `hypercore run SERVICE|IMAGE [ARG…]`. Exits with the exit code of the container's process. */
export async function run(
  words: readonly string[],
  options: RunOptions & ClientOptions,
  io: Io,
): Promise<number> {
  const [image, ...rest] = words;
  if (image === undefined) throw new UsageError("which image? hypercore run IMAGE [ARGUMENT…]");
  const args = rest[0] === "--" ? rest.slice(1) : rest; // The separator `--` before the arguments is optional, as for `exec`.
  const service = await findService(image, { options, io });
  const { stdin, tty } = options.detach
    ? { stdin: options.stdin ?? service !== undefined, tty: options.tty === true }
    : streamsOf({ ...options, isService: service !== undefined }, io);
  const detachKeys = detachKeysOf(options.detachKeys);
  const volume = resolvedVolumes(options, io);
  const request = {
    ...spawnRequest(args, { ...options, volume, imageRef: imageArgument(image), restart: "no" }, {}),
    env: await readEnvironment(options, io),
    ...securityRequest(options.securityOpt, io),
    ...await readPolicy(options.policy, io),
    stdin,
    tty,
    job: create(JobSchema, { attached: !options.detach, temporary: options.rm === true }),
  };
  if (service === undefined && options.mountData?.length) {
    throw new UsageError("--mount-data: can only be used with a service");
  }
  if (service === undefined && options.pull) {
    throw new UsageError('--pull: can only be used with a service; "hypercore image pull" updates an image');
  }
  const api = connectApi(options, io);
  let end: SessionEnd;
  let id = "";
  try {
    ({ id } = service === undefined
      ? await startWorkload(api, request, io)
      : await (await import("../apps/service_job.ts")).startServiceJob(service, {
        flags: (await import("../apps/job_flags.ts")).asInCompose(
          request,
          await (await import("../apps/project/kept_names.ts")).withKeptNames(
            composeInput({ ...options, envFile: options.project?.envFile }, io),
            { options, io },
          ),
        ),
        options,
        api,
        io,
      }));
    if (options.detach) {
      await io.out(`${id}\n`);
      return exitCode.ok;
    }
    const start = { id, stdin, window: tty ? io.windowSize() : undefined };
    end = await runSession({
      io,
      stdin,
      tty,
      proxySignals: true,
      detachKeys,
      connect: (input, signal) => attachCall(api, { start, input }, io, signal),
    });
  } catch (error) {
    if (error instanceof CommandError) {
      throw new CommandError(error.message, runCode(error), { cause: error });
    }
    throw apiError(`Cannot follow workload "${id}"`, api, error, exitCode.clientError);
  }
  if (end.type === "detached") return exitCode.ok;
  if (options.rm) {
    await api.client(ClusterService).stop({ id }, { timeoutMs: CALL_TIMEOUT_MS }).catch((error) => {
      // Ignore "not found" if the workload has a time to live. It has then expired, and is already removed.
      if (options.ttl !== undefined && ConnectError.from(error).code === Code.NotFound) return;
      throw apiError(`Cannot remove workload "${id}"`, api, error, exitCode.clientError);
    });
  }
  return end.code;
}

/**
 * Returns the values of `--volume`. For root on a node, relative paths are resolved against the working
 * directory.
 */
function resolvedVolumes(options: RunOptions & ClientOptions, io: Io): RunOptions["volume"] {
  const isRelative = ({ source }: { source: string }) => source.startsWith(".");
  if (!options.volume?.some(isRelative) || !isRootOnNode({ options, io })) return options.volume;
  return options.volume.map((each) =>
    isRelative(each) ? { ...each, source: resolve(io.cwd(), each.source) } : each
  );
}

/**
 * Interprets the first argument of `run`. Returns the Compose service that `word` names, or undefined if
 * `word` is an image. In a project, throws for an unknown name without a tag or slash, so that a mistyped
 * service name does not run an image from Docker Hub.
 */
async function findService(word: string, lookup: Lookup): Promise<string | undefined> {
  const project = /[/:@]/.test(word) ? undefined : await findProject(lookup);
  if (project === undefined || project.services.has(word)) return project?.services.get(word);
  throw new UsageError(
    `"${project.name}" has no service "${imageArgument(word)}"; write ${word}:latest for the image`,
  );
}

/** Returns the exit code of `hypercore run` for a workload that failed to start. */
function runCode({ code, cause }: CommandError): number {
  return code === exitCode.failed ? failureCode(cause) : code;
}
