import { create, toBinary } from "@bufbuild/protobuf";
import {
  ClusterEvent,
  ErrorResponseSchema,
  type Offer,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type VmSpawnResponse,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import { GOSSIP, isForeign } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { withoutRoutes } from "../../spec/routing.ts";
import { LATECOMER_MS } from "./offer_ranking.ts";

/**
 * Timeout of a call that asks one node whether it can run a workload, including the connection setup, in
 * milliseconds.
 */
export const CALL_WAIT_MS = 5_000;
/** Maximum size of a spawn request that fits into a gossip query, in bytes. */
const REQUEST_CAPACITY_BYTES = 700;
/**
 * Maximum total size of a gossip query's payload and of the names of its receivers, in bytes. Serf limits the whole query to 1 KiB.
 */
const QUERY_CAPACITY_BYTES = 800;
/** Encoding overhead of each receiver's name in a gossip query, in bytes. */
const NAME_OVERHEAD_BYTES = 3;

/** A member's answer to whether it can run a workload: an offer, or a refusal with its reason. */
export type OfferAnswer =
  | { kind: "offer"; member: ClusterMember; offer?: Offer }
  | { kind: "refusal"; member: ClusterMember; reason: string };

/**
 * Whether to keep waiting for more nodes to say if they can run a workload:
 *
 * - `settled`: stop waiting
 * - `enough`: stop unless another response arrives within {@linkcode LATECOMER_MS}
 * - `open`: keep waiting
 */
export type Wait = "settled" | "enough" | "open";

export interface AskForOffers {
  /** Members from which to request offers, excluding this node. */
  members: readonly ClusterMember[];
  /** How long to wait for the nodes to say whether they can run the workload, in milliseconds. */
  timeoutMs: number;
  signal?: AbortSignal;
  /**
   * Asks one Hypercore agent directly for its offer to run the workload. Used if the request does not fit
   * into a gossip query.
   */
  call(member: ClusterMember, request: VmSpawnRequest, signal: AbortSignal): Promise<VmSpawnResponse>;
  /**
   * Called with each node's answer to whether it can run the workload. Returns whether to wait for further
   * answers.
   */
  onAnswer(answer: OfferAnswer): Wait;
}

/**
 * Asks members whether they can run a workload, with a Serf query that the upstream Go implementation
 * supports as well. If the request has labels or does not fit into a query, calls each Hypercore agent instead. Resolves
 * once all members have responded, `onAnswer` has ended the wait, or `timeoutMs` has passed.
 */
export async function askForOffers(
  membership: Pick<SerfMember, "ask">,
  request: VmSpawnRequest,
  options: AskForOffers,
): Promise<void> {
  const { members, timeoutMs } = options;
  if (members.length === 0) return;
  const enough = new AbortController();
  const signal = options.signal ? AbortSignal.any([enough.signal, options.signal]) : enough.signal;
  const waiting = new Set(members.map(({ id }) => id));
  let latecomers: ReturnType<typeof setTimeout> | undefined;
  const answered = (answer: OfferAnswer) => {
    if (!waiting.delete(answer.member.id) || enough.signal.aborted) return;
    const wait = options.onAnswer(answer);
    if (wait === "settled" || waiting.size === 0) queueMicrotask(() => enough.abort());
    clearTimeout(latecomers);
    if (wait === "enough") latecomers = setTimeout(() => enough.abort(), LATECOMER_MS);
  };
  const { question, isCut } = questionFor(request);
  const asking = members.filter((member) => isCut && !isForeign(member));
  const calls = asking.map((member) => callFor(member, { ...options, request, signal, answered }));
  const others = members.filter((each) => !asking.includes(each));
  try {
    await Promise.all([
      ...calls,
      others.length > 0 && query(membership, question, { members: others, timeoutMs, signal, answered }),
    ]);
  } finally {
    clearTimeout(latecomers);
  }
  options.signal?.throwIfAborted();
}

/**
 * Asks members by gossip query whether they can run a workload. Splits the members over several queries if
 * their names do not fit into one. Only the named members receive a query.
 */
async function query(
  membership: Pick<SerfMember, "ask">,
  question: VmSpawnRequest,
  options: {
    members: readonly ClusterMember[];
    timeoutMs: number;
    signal: AbortSignal;
    answered: (answer: OfferAnswer) => void;
  },
): Promise<void> {
  const { members, timeoutMs, signal, answered } = options;
  const byName = new Map(members.map((member) => [member.name, member]));
  const payload = encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnRequestSchema, question);
  const receivers = batches([...byName.keys()], QUERY_CAPACITY_BYTES - payload.length);
  await Promise.all(receivers.map((nodes) =>
    membership.ask(GOSSIP.query, {
      payload,
      filters: [{ kind: "nodes", nodes }],
      // Send the query directly to its receivers, instead of by gossip, only if none of them runs the
      // upstream Go implementation. That implementation ignores a query whose Lamport clock is behind, which
      // can be the case after a restart.
      isDirect: !members.some(isForeign),
      timeoutMs,
      signal,
      onResponse(from, payload) {
        const member = byName.get(from);
        if (member !== undefined) answered(readAnswer(member, payload));
      },
    })
  ));
}

/** Splits node names into batches of at most `maxBytes`. Each batch has at least one name. */
function batches(names: readonly string[], maxBytes: number): string[][] {
  const all: string[][] = [];
  let bytes = Infinity;
  for (const name of names) {
    const size = new TextEncoder().encode(name).length + NAME_OVERHEAD_BYTES;
    bytes += size;
    if (bytes > maxBytes) {
      all.push([]);
      bytes = size;
    }
    all.at(-1)!.push(name);
  }
  return all;
}

/**
 * Asks one member, by a direct call, for its offer to run a workload. A timeout counts as no response, as in
 * a gossip query.
 */
async function callFor(
  member: ClusterMember,
  options: AskForOffers & {
    request: VmSpawnRequest;
    signal: AbortSignal;
    answered: (answer: OfferAnswer) => void;
  },
): Promise<void> {
  const { request, answered } = options;
  using scope = new AbortScope([options.signal], { timeoutMs: CALL_WAIT_MS });
  try {
    const { offer } = await options.call(member, withoutSecrets(request), scope.signal);
    answered({ kind: "offer", member, offer });
  } catch (error) {
    if (scope.signal.aborted) return;
    answered({ kind: "refusal", member, reason: reasonOf(error) });
  }
}

/**
 * Returns a dry-run copy of a spawn request, without its commands and routes. These may contain secrets, and
 * do not affect whether a node can run the workload.
 */
function withoutCommands(request: VmSpawnRequest): VmSpawnRequest {
  return {
    ...request,
    dryRun: true,
    entrypoint: [],
    args: [],
    health: undefined,
    routing: withoutRoutes(request),
  };
}

/** Removes the commands and the values of environment variables from a request. */
export function withoutSecrets(request: VmSpawnRequest): VmSpawnRequest {
  const env = request.env.map((entry) => `${entry.split("=", 1)[0]}=`);
  return create(VmSpawnRequestSchema, { ...withoutCommands(request), env });
}

/**
 * Shortens a spawn request so that it fits into the gossip query that asks nodes whether they can run the
 * workload. Labels are never included, because they can contain secrets. `isCut` is true if an omitted field
 * could change the answers.
 */
function questionFor(request: VmSpawnRequest): { question: VmSpawnRequest; isCut: boolean } {
  const bare = create(VmSpawnRequestSchema, {
    ...withoutCommands(request),
    env: [],
    labels: {},
    policyJson: "",
  });
  if (toBinary(VmSpawnRequestSchema, bare).length <= REQUEST_CAPACITY_BYTES) {
    return { question: bare, isCut: request.policyJson !== "" || Object.keys(request.labels).length > 0 };
  }
  return { question: create(VmSpawnRequestSchema, { ...bare, constraints: [] }), isCut: true };
}

function readAnswer(member: ClusterMember, payload: Uint8Array): OfferAnswer {
  const message = decodeClusterMessage(payload);
  if (message instanceof Error) return { kind: "refusal", member, reason: "its response cannot be read" };
  const response = message.event === ClusterEvent.SPAWN ? unwrap(message, VmSpawnResponseSchema) : undefined;
  if (response !== undefined) return { kind: "offer", member, offer: response.offer };
  const refusal = message.event === ClusterEvent.ERROR ? unwrap(message, ErrorResponseSchema) : undefined;
  return { kind: "refusal", member, reason: refusal?.error || "its response cannot be read" };
}
