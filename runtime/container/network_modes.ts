import type { ContainerSpec } from "../engine.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import type { ContainerNetwork, NetworkAttachOptions } from "../network/contract.ts";
import { type EngineContext, findContainer } from "./context.ts";
import { decodeRecord } from "./record.ts";
import { isFilteredRange } from "../userns/id_ranges.ts";
import { UnfilteredNetworkError } from "../volumes/setuid_files.ts";

const HOST_NETWORK: ContainerNetwork = { netnsPath: "", address: "", gateway: "127.0.0.1" };

type Networked = Pick<ContainerSpec, "id" | "networkMode">;

/**
 * Returns the network in which a container starts, and creates the network if the container has one of its
 * own. A container that joins another container's network also joins the user namespace that owns that
 * network. Throws `precondition` if the other container has no network, or lacks a required user namespace.
 */
export async function enterNetwork(
  { network }: Pick<EngineContext, "network">,
  { id, networkMode, ...options }: Networked & NetworkAttachOptions,
): Promise<ContainerNetwork> {
  if (networkMode?.type === "host") return HOST_NETWORK;
  if (networkMode?.type !== "container") {
    return await network.attach(id, { ...options, isLoopbackOnly: networkMode?.type === "none" });
  }
  const joined = await network.get(networkMode.id);
  if (joined === undefined) {
    throw refusal(networkMode.id, "it is not running on this node, or has no network of its own");
  }
  if (!options.hasUserNamespace) return { ...joined, firstHostId: undefined };
  if (joined.firstHostId === undefined) {
    throw refusal(networkMode.id, "it has no user namespace; run this workload with --userns host too");
  }
  if (options.isFiltered && !isFilteredRange(joined.firstHostId)) {
    throw new UnfilteredNetworkError(networkMode.id);
  }
  return joined;
}

/** Returns a container's IP address, or an empty string if the container has no network of its own. */
export function ownAddress({ networkMode }: Partial<Networked>, { address }: ContainerNetwork): string {
  return networkMode === undefined ? address : "";
}

/**
 * Returns the hostname, DNS settings and extra hosts that a container inherits from the container whose
 * network it joins. Returns an empty object for other network modes. Throws `precondition`.
 */
export async function inheritedNames(
  context: Pick<EngineContext, "client">,
  { networkMode }: Networked,
): Promise<Partial<Pick<ContainerSpec, "hostname" | "dns" | "dnsSearch" | "extraHosts">>> {
  if (networkMode?.type !== "container") return {};
  const container = await findContainer(context, networkMode.id);
  const record = container && decodeRecord(container);
  if (record === undefined) throw refusal(networkMode.id, "it is not on this node");
  if (record.vm !== null) throw refusal(networkMode.id, "it is a virtual machine");
  const { hostname = networkMode.id, dns, dnsSearch, extraHosts } = record.options;
  return { hostname, dns, dnsSearch, extraHosts };
}

/** Returns whether two processes are in different network namespaces. Returns false if either has exited. */
export async function inDifferentNetworkNamespaces(pids: readonly [number, number]): Promise<boolean> {
  const [a, b] = await Promise.all(
    pids.map((pid) => Deno.readLink(`/proc/${pid}/ns/net`).catch(ignoreMissing)),
  );
  return a !== undefined && b !== undefined && a !== b;
}

function refusal(id: string, reason: string): RuntimeError {
  return cannot(`join the network of "${id}"`, "precondition", reason);
}
