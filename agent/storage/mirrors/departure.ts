/**
 * Keeps a machine that shuts down available to the primaries of other nodes' volumes. A primary can flush a
 * volume only while the mirrors accept writes, and can drop a mirror only while a majority votes.
 * `HeldVolumes.dismiss` is the primary's side.
 *
 * @module
 */
import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { MAX_HEARTBEAT_GAP_MS } from "../../../runtime/mirror/contract.ts";
import { copiesOf, hasImage } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { idleTimes } from "./primary_writes.ts";

/** Pause before the primaries are asked again, in milliseconds. */
const POLL_MS = 100;
/** Timeout of a call to a primary, in milliseconds. */
const ASK_MS = 4_000;

type Context = Pick<MirrorContext, "nodeId" | "registers" | "files" | "nodes" | "log">;

/**
 * Resolves once no primary needs this node's copies or votes any more, or when `deadline` aborts. Never
 * throws.
 */
export async function awaitDismissal(context: Context, deadline: AbortSignal): Promise<void> {
  const primaries = Map.groupBy(dependentVolumes(context), ({ holder }) => holder);
  await Promise.all(Array.from(primaries, async ([primary, [{ holderName: node }]]) => {
    try {
      while (await isNeededBy(context, { primary, signal: deadline })) await sleep(POLL_MS, deadline);
    } catch (error) {
      context.log.warn("shutting down although a node may still write to this node's copies of its volumes", {
        node,
        reason: reasonOf(error),
      });
    }
  }));
}

/** Returns whether a node stores a copy of a volume, or votes on its state. */
export function takesPart(value: Register, nodeId: string): boolean {
  return [...copiesOf(value), ...value.voters].some((each) => each.nodeId === nodeId);
}

/** Returns the volumes that other nodes may have mounted, and in which this node takes part. */
function dependentVolumes({ nodeId, registers }: Context): Register[] {
  return registers.records.registers().filter((value) =>
    value.holder !== nodeId && hasImage(value) && !value.mirroring!.isClean && takesPart(value, nodeId)
  );
}

async function isNeededBy(
  context: Context,
  { primary, signal }: { primary: string; signal: AbortSignal },
): Promise<boolean> {
  const { nodeId, nodes } = context;
  try {
    if (nodes.isLive(primary)) {
      return (await nodes.client(primary).depart({}, { signal, timeoutMs: ASK_MS })).isNeeded;
    }
  } catch {
    // The primary's agent may only be restarting.
  }
  // The heartbeats of the primary's volumes need no agent, and show whether the volumes are still mounted.
  const own = dependentVolumes(context).filter(({ holder }) => holder === primary).flatMap(copiesOf)
    .filter((copy) => copy.nodeId === nodeId);
  return (await idleTimes(context, own.map(({ id }) => id))).some((ms) => ms <= MAX_HEARTBEAT_GAP_MS);
}
