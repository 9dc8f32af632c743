import type { ServiceImpl } from "@connectrpc/connect";
import { UsageCopyService, type UsageDay, type UsagePart } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import type { KnownNode } from "../../rpc/ask_nodes.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { isSameBytes, verifyClaim } from "../beacon/identity.ts";
import { parseIdentity } from "../proof/export.ts";
import { credibleMs, isAhead } from "./gaps.ts";
import type { Meter } from "./meter.ts";
import { readUsage, withoutSupplement } from "./record.ts";
import { type DayContent, dayKey, type DayPart, type UsageStore } from "./store.ts";

/** Maximum size of the records of one day that a node accepts as a copy, in bytes. */
const MAX_DAY_BYTES = 64 << 20;
/** Timeout for sending the sums of one day, in milliseconds. */
const SEND_MS = 60_000;
/** Number of records that are verified before yielding to the event loop. */
const VERIFIED_PER_TURN = 16;

/** This node's sums, and its copies of other nodes' sums. */
export interface LocalUsage {
  store: UsageStore;
  meter: Pick<Meter, "save">;
}

/** Returns the service with which other nodes read and store signed sums on this node. */
export function copyService(
  nodeId: string,
  local: () => Promise<LocalUsage>,
  nowMs: () => number = Date.now,
): ServiceImpl<typeof UsageCopyService> {
  return {
    async listDays({ refresh }) {
      const { store, meter } = await local();
      const problem = refresh ? await meter.save({ ifChanged: true }).then(() => "", reasonOf) : "";
      return { days: store.days(), problem, keepsFromMs: store.keepsFromMs, acceptsSupplements: true };
    },
    async *read({ days, names, acceptsSupplements }) {
      const { store } = await local();
      for (const day of days) {
        const parts = store.read(day, (name) => names === "" || scopeCovers(names, name));
        yield* acceptsSupplements ? parts : withoutSupplements(parts);
      }
    },
    async store(parts) {
      const { store } = await local();
      const { day, ...content } = await receive(parts);
      if (day.nodeId !== nodeId && isNewer(day, store.find(day))) {
        // If the node is lost while its clock is ahead, its gap starts at the last copy with a credible time.
        const earlier = store.days().filter((each) => each.nodeId === day.nodeId);
        const countedMs = isAhead(day, nowMs()) ? credibleMs(earlier, nowMs()) : day.countedMs;
        await store.write({ ...day, countedMs }, content);
      }
      return {};
    },
  };
}

export interface SendOptions {
  nodeId: string;
  store: UsageStore;
  nodes: readonly KnownNode[];
  network: Pick<PeerNetwork, "client">;
  signal: AbortSignal;
}

/**
 * Sends this node's sums to one other node. Does the same with its copies of the sums of each node that is not
 * live, so that these also stay on two nodes. Returns false if no other node is live. Throws if all
 * attempts have failed.
 */
export async function sendCopies(options: SendOptions): Promise<boolean> {
  const { nodeId, store, nodes } = options;
  const peers = nodes.filter(({ life, kind, isSelf }) => life === "live" && kind === "hypercore" && !isSelf)
    .map(({ id }) => id);
  const ranking = new Rendezvous(peers);
  for (const [origin, days] of Map.groupBy(store.days(), (day) => day.nodeId)) {
    if (origin !== nodeId && peers.includes(origin)) continue;
    if (!await sendToFirst(ranking.first(`usage/${origin}`, peers.length), { ...options, days })) {
      return false;
    }
  }
  return true;
}

async function sendToFirst(
  peers: readonly string[],
  options: SendOptions & { days: UsageDay[] },
): Promise<boolean> {
  const { store, network, days, signal } = options;
  let failure: unknown;
  for (const peer of peers) {
    try {
      const client = network.client(UsageCopyService, peer);
      const listed = await client.listDays({}, { signal });
      const stored = new Map(listed.days.map((day) => [dayKey(day), day]));
      for (const day of days.toSorted((a, b) => b.dayMs - a.dayMs)) {
        const sent = { ...day, hasSupplements: day.hasSupplements && listed.acceptsSupplements };
        if (day.dayMs < listed.keepsFromMs || !isNewer(sent, stored.get(dayKey(day)))) continue;
        const parts = listed.acceptsSupplements ? store.read(day) : withoutSupplements(store.read(day));
        await client.store(parts, { signal, timeoutMs: SEND_MS });
      }
      return true;
    } catch (error) {
      signal.throwIfAborted();
      failure ??= error;
    }
  }
  if (failure !== undefined) throw failure;
  return false;
}

async function* withoutSupplements(parts: AsyncIterable<DayPart>): AsyncGenerator<DayPart> {
  for await (const { day, identity, records } of parts) {
    yield { day: { ...day, hasSupplements: false }, identity, records: records.map(withoutSupplement) };
  }
}

/** Reports whether `day` is a later version than `other`, or has the supplements that `other` lacks. */
export function isNewer(day: UsageDay, other: UsageDay | undefined): boolean {
  return other === undefined || day.writtenMs > other.writtenMs ||
    day.writtenMs === other.writtenMs && day.hasSupplements && !other.hasSupplements;
}

/** Collects the parts of one day. Throws `invalid` unless the day's node has signed each record. */
async function receive(parts: AsyncIterable<UsagePart>): Promise<DayContent & { day: UsageDay }> {
  const refusal = (reason: string) => cannot("store sums of usage", "invalid", reason);
  const records: { name: string; line: string }[] = [];
  let first: { day: UsageDay; identity: string; keys: Uint8Array[] } | undefined;
  let bytes = 0;
  for await (const { day, identity, records: lines } of parts) {
    if (first === undefined) {
      const parsed = parseIdentity(identity);
      const verdict = "reason" in parsed ? parsed : verifyClaim(parsed.claim);
      if ("reason" in verdict) throw refusal(`the identity is invalid: ${verdict.reason}`);
      if (!("claim" in parsed) || parsed.claim.nodeId !== day?.nodeId) {
        throw refusal("the identity is that of another node");
      }
      first = { day, identity, keys: verdict.keys };
    }
    for (const line of lines) {
      bytes += line.length;
      if (bytes > MAX_DAY_BYTES) throw refusal(`a day has more than ${MAX_DAY_BYTES} bytes`);
      const read = readUsage(line);
      if ("reason" in read) throw refusal(`a record is invalid: ${read.reason}`);
      const { name, node, day_ms } = read.record.body;
      const isOfDay = node === first.day.nodeId && day_ms === first.day.dayMs;
      if (!isOfDay || !first.keys.some((key) => isSameBytes(key, read.key))) {
        throw refusal("a record belongs to another node or day");
      }
      if (records.push({ name, line }) % VERIFIED_PER_TURN === 0) await nextTurn();
    }
  }
  if (first === undefined) throw refusal("the request is empty");
  return { day: first.day, identity: first.identity, records };
}
