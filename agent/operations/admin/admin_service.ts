import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { KeyResult } from "../../../gossip/mod.ts";
import {
  type ClusterAdminService,
  EntryRoleSchema,
  type ManageKeysRequest,
  type MemberSchema,
  type QueryEventSchema,
  type QueryRequest,
} from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { Channel } from "../../../runtime/lib/channel.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { KEY_CHANGE_REFUSAL } from "../../cluster/members/gossip_keys.ts";
import { MAX_JOIN_ADDRESSES, parseGossipKey, parseJoin } from "../../cluster/members/join_address.ts";
import { joinTokenText } from "../../cluster/members/join_token.ts";
import type { Moves } from "../../scheduling/moves/mod.ts";
import { clientName, scopeOf } from "../../rpc/principal.ts";
import { ingressNodes, ingressRoles } from "../../network/ingress/core/published.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { Revocation, Revoked } from "./revocation.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import { ScopedEvents } from "../../cluster/state/scoped_events.ts";

/**
 * Maximum timeout that a client may set for a Serf query, in milliseconds. A request beyond the limit gets
 * `invalid_argument`.
 */
export const MAX_QUERY_MS = 600_000;

/** Maximum validity of a join token, in milliseconds. */
export const MAX_TOKEN_TTL_MS = 30 * 86_400_000;

/** Maximum number of nodes that can join with one join token. A request beyond the limit gets `invalid_argument`. */
export const MAX_TOKEN_USES = 1_000;

/** Size of a generated gossip key, in bytes. */
const NEW_KEY_BYTES = 32;

/** Delay before the agent stops after a `leave` call, in milliseconds. It is long enough to send the response. */
const LEAVE_ANSWER_MS = 200;

export interface AdminServiceOptions {
  membership: SerfMember;
  core: Pick<ClusterCore, "nodes">;
  moves: Pick<Moves, "drain" | "explicitMove"> & { operations: Pick<Moves["operations"], "cordon"> };
  events: Pick<ClusterEvents, "watch">;
  enrolled: EnrolledNodes;
  tunnel?: Pick<NodeTunnel, "pathTo" | "failure">;
  /** Value of the agent's flag `--entry-command`, the command that makes ingress traffic reach this node. */
  entryCommand?: string;
  revocation: Pick<Revocation, "revoke" | "rotate" | "unconfirmed">;
  /** `around` runs a revocation, and adds a warning for each volume whose default minimum falls as a result. */
  minimums: { around(revoke: () => Promise<Revoked>): Promise<Revoked & { warnings: string[] }> };
  /**
   * `offered` returns the IP addresses that a joining node should try. The list is empty if there is only the
   * advertised address.
   */
  addresses: { offered(): string[] };
  /** Called before this node joins another cluster. */
  prepareJoin: () => Promise<void>;
  /** Returns why this node cannot leave the cluster; undefined if it can. */
  leaveBlocker: () => Promise<string | undefined>;
  /** Stops the agent after it has left the cluster. */
  stop: () => void;
}

/** Returns the service for cluster administration: members, events, queries, gossip keys, cordon, drain and move. */
export function adminService(options: AdminServiceOptions): ServiceImpl<typeof ClusterAdminService> {
  const { membership, core, moves, events, enrolled, revocation } = options;
  const scopedEvents = new ScopedEvents(events);
  return {
    members() {
      const nodes = new Map(core.nodes().map((node) => [node.id, node]));
      const roles = ingressRoles(ingressNodes([...nodes.values()]));
      return {
        members: [...membership.participants().values()].map((member) => ({
          ...memberMessage(member, { membership, node: nodes.get(member.id) }),
          tunnel: options.tunnel?.pathTo(member.id),
          entry: (roles.get(member.id) ?? []).map((role) => create(EntryRoleSchema, role)),
        })),
        encrypted: membership.isEncrypted,
        tunnelFailure: options.tunnel?.failure,
        entryCommand: options.entryCommand,
      };
    },
    async join({ addresses }, { signal }) {
      const checked = checkAddresses(addresses);
      await options.prepareJoin();
      return { joined: await membership.join(checked, signal) };
    },
    async leave() {
      const blocker = await options.leaveBlocker();
      if (blocker !== undefined) throw cannot("leave the cluster", "precondition", blocker);
      await membership.leave();
      setTimeout(options.stop, LEAVE_ANSWER_MS);
      return {};
    },
    async forceLeave({ node, prune }) {
      const isStale = core.nodes().some(({ name, life }) => name === node && life === "stale");
      await membership.forceLeave(node, { prune, isStale });
      return {};
    },
    sendEvent({ name, payload, coalesce }) {
      if (name === "") throw cannot("send the event", "invalid", "it needs a name");
      if (name.startsWith("hypercore_")) {
        throw cannot(`send event "${name}"`, "invalid", "names that begin with hypercore_ are reserved");
      }
      membership.broadcast(name, payload, { coalesce });
      return {};
    },
    async createJoinToken({ ttlMs, uses }) {
      if (ttlMs < 1n || ttlMs > MAX_TOKEN_TTL_MS || uses < 1 || uses > MAX_TOKEN_USES) {
        const limits = `${MAX_TOKEN_TTL_MS} ms and ${MAX_TOKEN_USES} uses`;
        const reason = `its lifetime and uses must be positive, and at most ${limits}`;
        throw cannot("create a join token", "invalid", reason);
      }
      const token = await enrolled.createToken({ ttlMs: Number(ttlMs), uses });
      const { address } = membership.self;
      const hosts = options.addresses.offered();
      return {
        id: token.id,
        token: joinTokenText(token),
        address: formatHostPort(address),
        addresses: (hosts.length > 0 ? hosts : [address.host]).map((host) =>
          formatHostPort({ ...address, host })
        ),
      };
    },
    listJoinTokens: () => ({ tokens: enrolled.tokens() }),
    async removeJoinToken({ id }) {
      await enrolled.removeToken(id);
      return {};
    },
    revoke: ({ node }, context) =>
      options.minimums.around(() => revocation.revoke(node, { by: clientName(context) })),
    review: ({ node }) => ({ unconfirmed: revocation.unconfirmed.list(node || undefined) }),
    confirm: async ({ node, subjects }) => ({
      unconfirmed: await revocation.unconfirmed.confirm(node, subjects),
    }),
    discard: async ({ node, subjects }) => ({
      unconfirmed: await revocation.unconfirmed.discard(node, subjects),
    }),
    query: (request, context) => query(membership, request, context),
    manageKeys: (request) => manageKeys(options, request),
    rtt({ from, to }) {
      const pair = [from, to === "" ? membership.self.name : to].map((name) => known(membership, name));
      const rttMs = membership.rttMs(pair[0].name, pair[1].name);
      if (rttMs !== undefined) return { rttMs };
      const away = pair.find(({ status }) => status !== "alive");
      const reason = away === undefined ? "it has not been measured yet" : `"${away.name}" is ${away.status}`;
      throw cannot(`tell the round-trip time to "${from}"`, "unavailable", reason);
    },
    async reachability(_request, { signal }) {
      const { members, acks, missing } = await membership.serf.reachability({ signal });
      return { members, acked: acks.toSorted(), missing: missing.toSorted() };
    },
    async cordon({ node, cordoned }, context) {
      await moves.operations.cordon(node, cordoned, { by: clientName(context) });
      return {};
    },
    drain: ({ node, minUptimeMs }, context) =>
      moves.drain(node, { minUptimeMs, signal: context.signal, by: clientName(context) }),
    move: ({ id, to, minUptimeMs }, context) =>
      moves.explicitMove(id, { to, minUptimeMs, signal: context.signal, by: clientName(context) }),
    watchCluster(_request, context) {
      const scope = scopeOf(context);
      return scope === undefined ? events.watch(context.signal) : scopedEvents.watch(scope, context.signal);
    },
  };
}

function memberMessage(
  member: ClusterMember,
  { membership, node }: { membership: SerfMember; node: NodeSummary | undefined },
): MessageInitShape<typeof MemberSchema> {
  const { id, name, status, address, tags } = member;
  const header = node?.header;
  return {
    id,
    name,
    // Report a node whose heartbeats have stopped ("stale") as failed, even if Serf still lists it as alive.
    // Failovers follow the heartbeats, which reveal a failure sooner than Serf.
    status: node?.life === "stale" ? "failed" : status,
    tags,
    address: formatHostPort(address),
    kind: node?.kind === "hypercore" ? "hypercore" : header === undefined ? "serf" : "hypercore-go",
    agentVersion: header?.agentVersion ?? "",
    cordoned: header?.cordoned ?? false,
    conditions: node !== undefined && status === "alive" ? conditionsOf(node) : [],
    workloads: node?.workloads ?? 0,
    verified: node?.isVerified ?? false,
    rttMs: id === membership.self.id ? undefined : membership.rttMs(name),
    isSelf: id === membership.self.id,
  };
}

function checkAddresses(addresses: readonly string[]): string[] {
  if (addresses.length === 0) throw cannot("join", "invalid", "no address is given");
  if (addresses.length > MAX_JOIN_ADDRESSES) {
    const reason = `${addresses.length} addresses are given, at most ${MAX_JOIN_ADDRESSES} are allowed`;
    throw cannot("join", "invalid", reason);
  }
  return addresses.map((address) => {
    try {
      const [join, ...more] = parseJoin(address);
      if (more.length > 0 || join.key !== undefined || join.token !== undefined) {
        throw new Error("give a single address, without a key or token");
      }
      return join.address;
    } catch (error) {
      throw cannot(`join "${address.slice(0, 100)}"`, "invalid", (error as Error).message, { cause: error });
    }
  });
}

async function* query(
  membership: SerfMember,
  request: QueryRequest,
  { signal }: HandlerContext,
): AsyncGenerator<MessageInitShape<typeof QueryEventSchema>> {
  const { name, payload, nodes, tags, requestAck, relayFactor, timeoutMs } = request;
  if (name === "") throw cannot("send the query", "invalid", "it needs a name");
  if (timeoutMs > MAX_QUERY_MS) {
    throw cannot(`accept timeout_ms "${timeoutMs}"`, "invalid", `the maximum is ${MAX_QUERY_MS}`);
  }
  for (const node of nodes) known(membership, node);
  const events = new Channel<MessageInitShape<typeof QueryEventSchema>>("query answers");
  const asked = membership.ask(name, {
    payload,
    filters: [
      ...nodes.length > 0 ? [{ kind: "nodes" as const, nodes }] : [],
      ...Object.entries(tags).map(([tag, expr]) => ({ kind: "tag" as const, tag, expr })),
    ],
    requestAck,
    relayFactor,
    timeoutMs: timeoutMs || undefined,
    signal,
    onAck: (from) => events.push({ event: { case: "ack", value: from } }),
    onResponse: (from, answer) =>
      events.push({
        event: { case: "answer", value: { from, payload: answer as Uint8Array<ArrayBuffer> } },
      }),
  });
  asked.then(() => events.close(), (error) => events.close(error));
  yield* events.read(signal);
}

async function manageKeys(options: AdminServiceOptions, { operation, key }: ManageKeysRequest) {
  const { membership } = options;
  if (!membership.isEncrypted) {
    throw cannot(`${operation} gossip keys`, "precondition", "this cluster runs without encryption");
  }
  if (operation === "show") {
    const keys = membership.keys.map((each, i) => ({
      key: each.toBase64(),
      nodes: 1,
      primaryOn: i === 0 ? 1 : 0,
    }));
    return { members: 1, answers: 1, errors: {}, keys };
  }
  if (operation === "rotate") return await rotateKeys(options, key);
  if (operation !== "list" && operation !== "install" && operation !== "use" && operation !== "remove") {
    throw new RuntimeError(
      "invalid",
      `Unknown key operation "${operation.slice(0, 40)}"; use show, list or rotate`,
    );
  }
  if (operation !== "list" && options.enrolled.isEnforced) {
    throw cannot(`${operation} a gossip key`, "precondition", KEY_CHANGE_REFUSAL);
  }
  const bytes = operation === "list" ? undefined : keyBytes(operation, key);
  if (operation === "remove") await checkHeld(membership, bytes!.toBase64());
  const result = await membership.manageKeys(operation, bytes);
  return {
    ...outcome(result),
    keys: [...result.keys].map(([each, nodes]) => ({
      key: each,
      nodes,
      primaryOn: result.primaryKeys.get(each) ?? 0,
    })),
  };
}

/** Throws `not-found` if no member has this gossip key, so that the removal of a mistyped key does not appear to succeed. */
async function checkHeld(membership: SerfMember, key: string): Promise<void> {
  if (membership.keys.some((each) => each.toBase64() === key)) return;
  // This node does not have the gossip key, but other members may still have it after an incomplete removal.
  // Ask them.
  const { keys } = await membership.manageKeys("list");
  if (keys.has(key)) return;
  throw cannot("remove the gossip key", "not-found", "no member that responds has this key");
}

/**
 * Rotates the cluster's gossip key to `given`, or to a random key if `given` is empty. An interrupted rotation does not disconnect
 * live members. In a cluster with enrolment, only enrolled nodes receive the new key.
 */
async function rotateKeys({ membership, enrolled, revocation }: AdminServiceOptions, given: string) {
  const key = given === ""
    ? crypto.getRandomValues(new Uint8Array(NEW_KEY_BYTES))
    : keyBytes("rotate to", given);
  if (enrolled.isEnforced) {
    const missing = await revocation.rotate(key);
    const members = [...membership.members().values()].filter(({ status }) => status === "alive").length;
    const answers = members - missing.length;
    const keys = [{ key: key.toBase64(), nodes: answers, primaryOn: answers }];
    return { members, answers, errors: {}, step: "remove" as const, keys };
  }
  const { step, result } = await membership.rotateKey(key);
  const primaryOn = step === "install" ? 0 : result.members;
  return { ...outcome(result), step, keys: [{ key: key.toBase64(), nodes: result.members, primaryOn }] };
}

function outcome({ members, answers, errors }: KeyResult) {
  return { members, answers, errors: Object.fromEntries(errors) };
}

function keyBytes(operation: string, key: string): Uint8Array {
  try {
    return parseGossipKey(key);
  } catch (error) {
    throw cannot(`${operation} the gossip key`, "invalid", (error as Error).message, { cause: error });
  }
}

function known(membership: SerfMember, name: string): ClusterMember {
  const member = membership.named(name);
  if (member !== undefined) return member;
  throw cannot(`find node "${name.slice(0, 100)}"`, "not-found", "no member has this name");
}
