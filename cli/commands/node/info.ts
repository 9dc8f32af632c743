import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatAttributes, formatBytes } from "../../output/mod.ts";

/** Runs `hypercore node info`. Prints the state of the agent and its cluster. */
export async function info(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const answer = await api.client(NodeService).info({})
    .catch(api.failure("Cannot get the agent's status"));
  const status = {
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
    await io.out(`${JSON.stringify(status, null, 2)}\n`);
    return;
  }
  const { vcpus, memoryBytes, containerd } = status;
  const rows: [string, string][] = [
    ["node", `${status.node} (${status.nodeId})${status.cordoned ? ", cordoned" : ""}`],
    ...status.runtimeFailure ? [["NOT READY", status.runtimeFailure] as [string, string]] : [],
    ["version", status.version],
    ["gossip", `${status.gossipAddress}, ${status.gossipEncrypted ? "encrypted" : "NOT ENCRYPTED"}`],
    ...status.allowsOriginals
      ? [["access", "EVERYONE who takes part in gossip can start and stop workloads"] as [string, string]]
      : [],
    [
      "API",
      `${status.insecure ? "NO TOKEN needed" : "needs a token"}${
        status.apiPin ? `, ${commandLine`--api-pin ${status.apiPin}`}` : ""
      }`,
    ],
    ["members", `${status.membersAlive} alive`],
    ["respawn", `${status.respawn.all ? "all workloads" : "only replicas"}, ${respawnText(status.respawn)}`],
    [
      "workloads",
      `${status.workloads} here, ${status.clusterWorkloads} in the cluster, at <name>.${status.baseUrl}`,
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
      status.userns.enabled ? "on" : `OFF, root in workloads is root on the host: ${status.userns.obstacle}`,
    ],
  ];
  await io.out(formatAttributes(rows));
}

/** Describes when this node reschedules workloads of failed nodes, with the reason if it does not. */
function respawnText({ rule, members, alive }: { rule: string; members: number; alive: number }): string {
  if (rule === "any") return "even without a majority of the members";
  if (members === 2) {
    return "never with two members, because one survivor is not a majority, unless --respawn-quorum is any";
  }
  return alive * 2 > members
    ? "while more than half of the members can be reached"
    : `paused: ${alive} of ${members} members can be reached, which is not a majority`;
}
