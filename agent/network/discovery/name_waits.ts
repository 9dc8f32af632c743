import { NewContainerTracker } from "../../../runtime/network/sleep/successors.ts";
import type { Wait } from "../../../runtime/network/sleep/switch_gates.ts";
import type { MemberInstance, NetworkMember } from "../../proxy/names/member.ts";
import { zoneKey } from "../../proxy/names/member_names.ts";
import { targetOf } from "../../proxy/names/receivers.ts";
import type { DirectoryState } from "../../proxy/names/table.ts";

/**
 * Decides which new connections in private networks the kernel holds back on this node, because the target
 * service is temporarily unavailable (docs/explanations/network.md).
 */
export class NameWaits {
  readonly #successors = new NewContainerTracker();

  /**
   * Returns which connections between workloads to hold back, given the new state of the private networks.
   * `deadNodes` are the ids of the nodes whose machines do not respond.
   */
  next(
    state: DirectoryState,
    { deadNodes, nowMs }: { deadNodes: ReadonlySet<string>; nowMs: number },
  ): MemberWait[] {
    const services = Array.from(Map.groupBy(state.members, ({ owner }) => owner), ([key, replicas]) => ({
      key,
      replicas,
      isAwaited: replicas.some(({ isAwaited }) => isAwaited),
      hasTarget: replicas.map(targetOf).some((target) => target && !deadNodes.has(target.nodeId)),
      containers: replicas.flatMap((each) => localCopies(each, state)).filter(runs).map(({ address }) =>
        address
      ),
    }));
    const successors = this.#successors.update(services, nowMs);
    const awaited = services.filter(({ isAwaited }) => isAwaited);
    const away = new Set(awaited.filter(({ hasTarget }) => !hasTarget).map(({ key }) => key));
    return [
      ...atVirtualAddresses(state, away),
      ...awaited.flatMap(({ replicas }) => replicas).flatMap((member) =>
        atContainers(member, { state, successors, isAway: away.has(member.owner) })
      ),
    ].filter(({ clients }) => clients.length > 0);
  }
}

type MemberWait = Exclude<Wait, { kind: "port" }> & { clients: readonly string[] };

/**
 * Returns the rules that hold back connections from this node's containers to the virtual addresses of
 * unavailable services. `away` contains the keys of these services.
 */
function atVirtualAddresses(state: DirectoryState, away: ReadonlySet<string>): MemberWait[] {
  if (away.size === 0) return [];
  const zones = Map.groupBy(state.members, zoneKey);
  const byAddress = new Map<string, string[]>();
  for (const [key, entries] of state.addresses) {
    for (const [address, { owner }] of entries.filter(([, { owner }]) => away.has(owner))) {
      const local = waitersFor(owner, zones.get(key) ?? []).filter(({ nodeId }) => nodeId === state.selfId);
      byAddress.set(address, [...byAddress.get(address) ?? [], ...addressesOf(local)]);
    }
  }
  return Array.from(byAddress, ([address, clients]) => ({ kind: "address", address, clients }));
}

/**
 * Returns the rules that delay connections to the local containers of a private network's member, while those
 * containers are starting up or stopping.
 */
function atContainers(
  member: NetworkMember,
  { state, successors, isAway }: {
    state: DirectoryState;
    successors: ReadonlyMap<string, number>;
    isAway: boolean;
  },
): MemberWait[] {
  const isNeighbor = ({ networks }: NetworkMember) => networks.some((each) => member.networks.includes(each));
  const waiters = () => waitersFor(member.owner, state.members.filter(isNeighbor));
  return localCopies(member, state).flatMap(({ address, status }): MemberWait[] => {
    if (successors.has(address)) {
      return [{ kind: "start", address, clients: addressesOf(waiters()), awaitsHealth: status !== "ready" }];
    }
    if (!isAway && status !== "stopping") return [];
    // Hold back connections to this container from containers on other nodes, which still route to it because
    // they have not yet learned that it is stopping. Once they know, the client's next connection attempt
    // goes to the container's replacement.
    const remote = waiters().filter(({ nodeId }) => nodeId !== state.selfId);
    return [{ kind: "address", address, clients: addressesOf(remote) }];
  });
}

/**
 * Returns the containers whose connections to a service may be held back while the service is unavailable.
 * Excludes the service's own replicas and all containers that are not ready, because the service may need
 * them in order to start.
 */
function waitersFor(owner: string, members: readonly NetworkMember[]): MemberInstance[] {
  return members.filter((member) => member.owner !== owner).flatMap(({ copies }) => copies)
    .filter(({ address, status }) => address !== "" && status === "ready");
}

function localCopies({ copies }: NetworkMember, { selfId }: DirectoryState): MemberInstance[] {
  return copies.filter(({ nodeId, address }) => nodeId === selfId && address !== "");
}

function runs({ status }: MemberInstance): boolean {
  return status === "ready" || status === "running";
}

function addressesOf(instances: readonly MemberInstance[]): string[] {
  return instances.map(({ address }) => address);
}
