import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatBytes, formatFacts } from "../../output/mod.ts";

/** Runs `hypercore info`. Prints the state of the agent and its cluster. */
export async function info(options: ClientOptions & { json?: true }, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const answer = await api.client(NodeService).info({}, { timeoutMs: CALL_TIMEOUT_MS }).catch((error) => {
    throw apiError("Cannot ask the agent about itself", api, error);
  });
  const facts = {
    node: answer.nodeName,
    nodeId: answer.nodeId,
    version: answer.version,
    gossipAddress: answer.gossipAddress,
    gossipEncrypted: answer.gossipEncrypted,
    allowsOriginals: answer.allowsOriginals,
    membersAlive: answer.membersAlive,
    cordoned: answer.cordoned,
    insecure: answer.insecure,
    apiPin: answer.apiPin || undefined,
    baseUrl: answer.baseUrl,
    workloads: answer.workloads,
    clusterWorkloads: answer.clusterWorkloads,
    respawn: {
      rule: answer.respawn,
      all: answer.respawnsAll,
      members: answer.quorumMembers,
      alive: answer.quorumAlive,
    },
    vcpus: { used: answer.vcpusUsed, total: answer.vcpusTotal },
    memoryBytes: { used: Number(answer.memoryUsedBytes), total: Number(answer.memoryTotalBytes) },
    containerd: {
      version: answer.containerdVersion,
      socket: answer.containerdSocket,
      namespace: answer.containerdNamespace,
      private: answer.containerdPrivate,
    },
    userns: { enabled: answer.usernsObstacle === "", obstacle: answer.usernsObstacle },
    runtimeFailure: answer.runtimeFailure || undefined,
  };
  if (options.json) {
    await io.out(`${JSON.stringify(facts, null, 2)}\n`);
    return exitCode.ok;
  }
  const { vcpus, memoryBytes, containerd } = facts;
  const rows: [string, string][] = [
    ["node", `${facts.node} (${facts.nodeId})${facts.cordoned ? ", cordoned" : ""}`],
    ...facts.runtimeFailure ? [["NOT READY", facts.runtimeFailure] as [string, string]] : [],
    ["version", facts.version],
    ["gossip", `${facts.gossipAddress}, ${facts.gossipEncrypted ? "encrypted" : "NOT ENCRYPTED"}`],
    ...facts.allowsOriginals
      ? [["access", "EVERYONE who takes part in gossip can start and stop workloads"] as [string, string]]
      : [],
    [
      "API",
      `${facts.insecure ? "NO TOKEN needed" : "needs a token"}${
        facts.apiPin ? `, --api-pin ${facts.apiPin}` : ""
      }`,
    ],
    ["members", `${facts.membersAlive} alive`],
    ["respawn", `${facts.respawn.all ? "all workloads" : "only replicas"}, ${respawnText(facts.respawn)}`],
    [
      "workloads",
      `${facts.workloads} here, ${facts.clusterWorkloads} in the cluster, at <name>.${facts.baseUrl}`,
    ],
    ["vCPUs", `${vcpus.used} of ${vcpus.total} allocated`],
    ["memory", `${formatBytes(memoryBytes.used)} of ${formatBytes(memoryBytes.total)} allocated`],
    [
      "containerd",
      `${containerd.version} at ${containerd.socket}${containerd.private ? " (the agent's own)" : ""}, ` +
      `namespace ${containerd.namespace}`,
    ],
    [
      "userns",
      facts.userns.enabled ? "on" : `OFF, root in workloads is the host's: ${facts.userns.obstacle}`,
    ],
  ];
  await io.out(formatFacts(rows));
  return exitCode.ok;
}

/** Describes when this node reschedules workloads of failed nodes, with the reason if it does not. */
function respawnText({ rule, members, alive }: { rule: string; members: number; alive: number }): string {
  if (rule === "any") return "also without a majority";
  if (members === 2) {
    return "never with two members, of which one is no majority, unless --respawn-quorum is any";
  }
  return alive * 2 > members
    ? "while more than half of the members can be reached"
    : `paused: ${alive} of ${members} members can be reached, which is no majority`;
}
