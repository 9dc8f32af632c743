// What `list --json` and `node list --json` print, by calls of the API. Tests poll with these, because each start of the
// command line takes half a second of CPU time.
import { type DescMessage, fromJson, type MessageShape } from "@bufbuild/protobuf";
import { memberJson, workloadsJson } from "../../../cli/output/json.ts";
import { NodesStateResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MembersResponseSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { LiveAgent } from "./live_agent.ts";

/** A member in the output of `node list --json`. */
export type ListedMember = ReturnType<typeof memberJson>;

/** Returns the cluster's workloads as an agent lists them. */
export async function listedWorkloads(agent: LiveAgent): Promise<Record<string, unknown>[]> {
  const { states } = await call(agent, "cluster.services.api.ClusterService/List", NodesStateResponseSchema);
  return JSON.parse(JSON.stringify(workloadsJson(states)));
}

/** Returns the cluster's members as an agent lists them. */
export async function listedMembers(agent: LiveAgent): Promise<ListedMember[]> {
  const { members } = await call(agent, "hypercore.v1.ClusterAdminService/Members", MembersResponseSchema);
  return members.map(memberJson);
}

/** Calls a method of the API with an empty request. */
async function call<T extends DescMessage>(
  agent: LiveAgent,
  method: string,
  response: T,
): Promise<MessageShape<T>> {
  const { status, text } = await agent.call(method);
  if (status !== 200) throw new Error(`${agent.name} does not answer ${method}: ${status} ${text}`);
  return fromJson(response, JSON.parse(text));
}
