import { create } from "@bufbuild/protobuf";
import {
  type HealthCheck,
  type HttpHeader,
  type HttpRouting,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEFAULT_PIDS } from "./container_options.ts";
import { DEFAULT_CORES } from "./limits.ts";
import { requestedMemoryMib, usesFreeMemory } from "./resources.ts";

/** Placeholder for secret values in output. */
export const REDACTED = "***";

/**
 * Returns a request for display, with its default limits filled in. Redacts arguments, commands, password
 * hashes, and the values of headers and environment variables.
 */
export function redactRequest(request: VmSpawnRequest): VmSpawnRequest {
  return create(VmSpawnRequestSchema, {
    ...request,
    cores: request.cores || Math.ceil(request.milliCpus / 1000) ||
      (request.exceedsDefaults ? 0 : DEFAULT_CORES),
    memory: usesFreeMemory(request) ? 0 : requestedMemoryMib(request),
    pidsLimit: request.pidsLimit || (request.exceedsDefaults ? 0 : DEFAULT_PIDS),
    env: request.env.map(redactEntry),
    args: request.args.map(() => REDACTED),
    entrypoint: request.entrypoint.map(() => REDACTED),
    health: request.health && redactHealth(request.health),
    routing: request.routing && redactRouting(request.routing),
  });
}

/**
 * Redacts the values of environment variables and the requested command in an OCI runtime spec. The requested entrypoint and
 * arguments are the last elements of the spec's `args`.
 */
export function redactSpec(
  spec: Record<string, unknown>,
  request: Pick<VmSpawnRequest, "entrypoint" | "args">,
): Record<string, unknown> {
  const givenArgs = [...request.entrypoint.filter((text, i) => i > 0 || text !== ""), ...request.args].length;
  const { process } = spec as { process?: { env?: string[]; args?: string[] } };
  if (process === undefined) return spec;
  const { args = [], env = [] } = process;
  const shown = args.map((arg, i) => i < args.length - givenArgs ? arg : REDACTED);
  return { ...spec, process: { ...process, args: shown, env: env.map(redactEntry) } };
}

/** Returns the reason for a check whose command has failed. */
export function commandFailure(exitCode: number, output: string): string {
  return output === "" ? `exit code ${exitCode}` : `exit code ${exitCode}: ${output}`;
}

/** Returns the reason for a check whose request has failed. */
export function requestFailure(path: string, reason: string): string {
  return `GET ${path}: ${reason}`;
}

/**
 * What messages quote of a program's output or arguments, each with its replacement. A message may have been cut
 * anywhere. Older nodes write these forms too, so a new form needs a further pattern.
 */
const QUOTES: readonly [RegExp, string][] = [
  [/((?:exit|exited with) code \d+): .*/s, "$1"], // commandFailure, and the owner's commands for ingress and DNS
  [/(GET [^\s?]*)\?\S*?(:? |$)/g, "$1$2"], // requestFailure
  [/(\bexec ")(?:.*(" in "[\w-]+": )|.*)/s, `$1${REDACTED}$2`], // ExecStartError
  [/(exec: "|executable file `|the path `|finding executable ").*/s, `$1${REDACTED}`], // runc, crun and runsc
];

/**
 * Removes from a message the output of a failed command, the query string of a health check, and a command that
 * could not be started, because all can contain secrets.
 */
export function redactMessage(text: string): string {
  return QUOTES.reduce((rest, [pattern, replacement]) => rest.replace(pattern, replacement), text);
}

function redactRouting(routing: HttpRouting): HttpRouting {
  const redact = (header: HttpHeader) => ({ ...header, value: header.value && REDACTED });
  return {
    ...routing,
    routes: routing.routes.map((route) => ({
      ...route,
      users: route.users.map(() => REDACTED),
      requestHeaders: route.requestHeaders.map(redact),
      responseHeaders: route.responseHeaders.map(redact),
    })),
  };
}

/** Redacts the command of a health check. */
function redactHealth(health: HealthCheck): HealthCheck {
  return { ...health, test: health.test.map((part, i) => i === 0 ? part : REDACTED) };
}

function redactEntry(entry: string): string {
  return `${entry.split("=", 1)[0]}=${REDACTED}`;
}
