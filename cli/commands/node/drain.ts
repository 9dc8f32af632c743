import { Code, ConnectError } from "@connectrpc/connect";
import { ClusterAdminService, type MoveEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { PreviewService } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { MOVING, showProgress } from "../../client/operations.ts";
import { WorkloadNames } from "../../client/names.ts";
import { resolveName } from "../../current_project/mod.ts";
import { printDone } from "../../output/done.ts";
import { printPreview } from "../../client/previews.ts";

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
 * Runs `hypercore node drain NODE`. Follows the node's first attempt to move each workload, and exits with 1
 * if a workload or volume cannot move. Otherwise waits for the workloads that stay until they expire. An interrupt ends the command, but not the drain.
 */
export async function drain(node: string, options: MoveOptions, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const action = `Cannot drain "${node}"`;
  const uncordon = commandLine`hypercore node uncordon ${node}`;
  const preview = await api.client(PreviewService).drain({ node }).catch(api.failure(action));
  using interrupt = untilInterrupted(io);
  let isDraining = false;
  async function* steps() {
    const request = { node, minUptimeMs: options.minUptime };
    try {
      for await (const step of api.client(ClusterAdminService).drain(request, interrupt.callOptions)) {
        // Wait for the first step, so that a rejected drain prints only its error.
        if (!isDraining) await printPreview(preview, io);
        isDraining = true;
        yield step;
      }
    } catch (error) {
      // The drain itself has ended, because the node was uncordoned.
      if (ConnectError.from(error).code === Code.FailedPrecondition) isDraining = false;
      throw error;
    }
  }
  try {
    const done = `Node ${node} is drained. To let it accept workloads again, run: ${uncordon}`;
    return await follow(steps(), { action, done, api, json: options.json }, io);
  } catch (error) {
    if (!(error instanceof CommandError)) throw error;
    const failure = interrupt.error(
      isDraining ? `Cannot follow the drain of "${node}"` : action,
      () => error,
    );
    if (!isDraining && !interrupt.signal.aborted) throw failure;
    const verb = isDraining ? "continues" : "may continue";
    const outlook = `The drain ${verb} while workloads are left; see "hypercore check"`;
    const text = `${failure.message}. ${outlook}. To let ${node} keep and accept workloads, run: ${uncordon}`;
    throw new CommandError(text, failure.code, { cause: error });
  }
}

/** Runs `hypercore move ID [--to NODE]`. */
export async function move(given: string, options: MoveOptions & { to?: string }, io: Io): Promise<number> {
  const id = requireId(await resolveName(given, { options, io }));
  const api = connectApi(options, io);
  const request = { id, to: options.to ?? "", minUptimeMs: options.minUptime };
  // The move itself says best why it is rejected, so the preview is printed with its first step.
  let preview = await api.client(PreviewService).move({ id, to: request.to }).catch(() => undefined);
  async function* steps() {
    for await (const step of api.client(ClusterAdminService).move(request, { timeoutMs: 0 })) {
      if (preview !== undefined) await printPreview(preview, io);
      preview = undefined;
      yield step;
    }
  }
  return follow(
    steps(),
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
