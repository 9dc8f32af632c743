import { RemovalService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { CommandError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { formatLines, printable } from "../../output/mod.ts";
import { answersText, confirm, type NodeLostOptions } from "./node_lost.ts";
import { MOVING, showProgress } from "../../client/operations.ts";

/**
 * Runs `hypercore node remove NODE`. Prints the plan, asks for confirmation, and carries out the plan. Exits
 * with 1 if the node cannot be removed.
 */
export async function nodeRemove(node: string, options: NodeLostOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const client = api.client(RemovalService);
  const action = `Cannot remove node "${printable(node)}"`;
  const { nodeId, nodeName, changes, obstacles } = await client.planRemoval({ node }).catch(
    api.failure(action),
  );
  const steps: string[] = [];
  const json = () =>
    `${JSON.stringify({ id: nodeId, name: nodeName, changes, obstacles, steps }, null, 2)}\n`;
  const planText = async (heading: string, lines: readonly string[]) =>
    await answersText(api) + formatLines([heading, ...lines.map((line) => `  ${line}`)]);
  if (obstacles.length > 0) {
    await (options.json
      ? io.out(json())
      : io.err(await planText("These problems block the removal:", obstacles)));
    throw new CommandError(`${action}: fix the problems above first; nothing was changed`);
  }
  const asks = !options.yes && !options.dryRun;
  if (!options.json) await io.out(await planText("The plan:", changes));
  else if (asks) await io.err(await planText("The plan:", changes));
  if (asks) await confirm(action, io);
  if (!options.dryRun) {
    using interrupt = untilInterrupted(io);
    await using _progress = showProgress(api, { io, kinds: MOVING });
    try {
      for await (const { text } of client.removeNode({ node: nodeId }, interrupt.callOptions)) {
        steps.push(text);
        if (!options.json) await io.out(formatLines([text]));
      }
    } catch (error) {
      const failure = interrupt.error(action, () => apiError(action, api, error));
      if (steps.length === 0) throw failure;
      const wayOut = `run the command again to complete it, or "${commandLine`hypercore node uncordon ${
        printable(nodeName)
      }`}" to keep the node`;
      throw new CommandError(`${failure.message}; ${wayOut}`, failure.code, { cause: error });
    }
  }
  if (options.json) await io.out(json());
}
