import { ClusterAdminService, type MoveEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { MOVING, showProgress } from "../../client/operations.ts";
import { WorkloadNames } from "../../client/names.ts";
import { resolveName } from "../project.ts";
import { printDone } from "../../output/done.ts";

type Options = ClientOptions & { json?: true };
/** Options of `node drain` and `move`. `minUptime` is in milliseconds. */
type MoveOptions = Options & { minUptime?: number };

/**
 * Runs `hypercore node cordon NODE`, which excludes a node from the placement of new workloads, or `node
 * uncordon NODE`, which includes it again.
 */
export async function cordon(
  request: { node: string; cordoned: boolean },
  options: Options,
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  await api.client(ClusterAdminService).cordon(request)
    .catch(api.failure(`Cannot ${request.cordoned ? "cordon" : "uncordon"} "${request.node}"`));
  await io.out(options.json ? `${JSON.stringify(request)}\n` : `${request.node}\n`);
  await printDone(
    request.cordoned
      ? `Node ${request.node} is cordoned: it gets no new workloads, and the existing ones keep running.`
      : `Node ${request.node} accepts new workloads again.`,
    io,
    options,
  );
  return exitCode.ok;
}

/**
 * Runs `hypercore node drain NODE`. Moves the node's workloads to other nodes, and exits with 1 if a workload
 * or volume stays.
 */
export function drain(node: string, options: MoveOptions, io: Io): Promise<number> {
  const api = connectApi(options, io);
  return follow(
    api.client(ClusterAdminService).drain({ node, minUptimeMs: options.minUptime }, { timeoutMs: 0 }),
    {
      action: `Cannot drain "${node}"`,
      done: `Node ${node} is drained. To let it accept workloads again, run: hypercore node uncordon ${node}`,
      api,
      json: options.json,
    },
    io,
  );
}

/** Runs `hypercore move ID [--to NODE]`. */
export async function move(given: string, options: MoveOptions & { to?: string }, io: Io): Promise<number> {
  const id = requireId(await resolveName(given, { options, io }));
  const api = connectApi(options, io);
  const request = { id, to: options.to ?? "", minUptimeMs: options.minUptime };
  const stream = api.client(ClusterAdminService).move(request, { timeoutMs: 0 });
  return follow(
    stream,
    { action: `Cannot move "${id}"`, done: `Moved "${id}".`, api, json: options.json },
    io,
  );
}

async function follow(
  stream: AsyncIterable<MoveEvent>,
  context: { action: string; done: string; api: Api; json?: true },
  io: Io,
): Promise<number> {
  const { action, api } = context;
  const names = new WorkloadNames(api);
  const failed = new Map<string, string[]>();
  await using _progress = showProgress(api, { io, kinds: MOVING });
  try {
    for await (const { id, step, node, detail } of stream) {
      const name = await names.of(id);
      if (step === "failed") failed.set(detail, [...failed.get(detail) ?? [], name]);
      const text = context.json
        ? JSON.stringify({ id, step, node, detail })
        : [name, step, node, detail].filter((word) => word !== "").join("  ");
      await io.out(`${text}\n`);
    }
  } catch (error) {
    throw apiError(action, api, error);
  }
  const reasons = Array.from(failed, ([detail, names]) => `${names.join(", ")}: ${detail}`);
  if (reasons.length > 0) throw new CommandError(`${action}: ${reasons.join("; ")}`);
  await printDone(context.done, io, context);
  return exitCode.ok;
}
