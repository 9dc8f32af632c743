import type { MemberInstance, NetworkMember } from "../../cluster/core/routing/network_plan.ts";

/** Id of the node under test. */
export const SELF = "self";

/** Returns a replica such as `shop/web.2`. By default it is ready, selected, on {@linkcode SELF}, and in the network "net". */
export function replica(
  name: string,
  options: Partial<NetworkMember & MemberInstance> & { address: string; aliases?: string[] },
): NetworkMember {
  const [application, service, slot = "1"] = name.split(/[/.]/);
  const { address, nodeId = SELF, status = "ready", isLive = true, aliases = [], ...rest } = options;
  return {
    id: `id-${address.replaceAll(".", "-")}`,
    networks: ["net"],
    names: [service, `${service}.${application}`, ...aliases],
    application,
    service,
    revision: "1-a",
    owner: `${application}/${service}`,
    slot: Number(slot),
    role: "selected",
    createdAtMs: 1,
    copies: [{ nodeId, address, status, isLive }],
    ...rest,
  };
}
