/**
 * Container networking, in two halves. `attachments.ts` gives each container a namespace, a veth pair and an
 * address (`netns.ts`, `links.ts`, `cni.ts`). `host_network.ts` has the host's side: one nft table isolates
 * containers from the host and from each other (`ruleset.ts`), further tables admit specific connections
 * (`tables.ts`, `port_rules/`), and `host_watch.ts` restores anything that other programs remove.
 * `foreign_firewalls/` only inspects the firewalls of other programs.
 */

import { type RunCommand, runCommand } from "../lib/command.ts";
import { KeyedLock, SharedLock } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { Attachments } from "./attachments.ts";
import { HostNetwork } from "./host_network.ts";
import { Isolation } from "./isolation.ts";
import { VethLinks } from "./links.ts";
import { NetnsDriver } from "./netns.ts";
import { NetworkRecords } from "./records.ts";
import { type WriteSysctl, writeSysctl } from "./routing.ts";
import { tableName } from "./ruleset.ts";
import type { SharedState } from "./shared_state.ts";
import { DEFAULT_VIRTUAL_NETWORK, parseSubnet } from "./subnet.ts";
import { TrafficCounters } from "./traffic.ts";

export interface ContainerNetworksOptions {
  /** Directory for the containers' IP address leases, and for the results of the CNI plugins. */
  dataDir: string;
  /** Subnet of the containers, IPv4 CIDR. */
  subnet: string;
  /**
   * The additional container subnets that this node had claimed before the agent's start, as IPv4 CIDRs; see
   * {@linkcode Attachments.claimSubnet}.
   */
  furtherSubnets?: readonly string[];
  /**
   * Network of the virtual addresses at which workloads reach services, as an IPv4 CIDR; {@linkcode
   * DEFAULT_VIRTUAL_NETWORK} if absent.
   */
  virtualNetwork?: string;
  /** Directories with CNI plugins. */
  cniPath: readonly string[];
  /** Host addresses at which containers can reach the proxy. All addresses if absent, or if one is `::` or `0.0.0.0`. */
  proxyHosts?: readonly string[];
  mounts: NetnsDriver["options"]["mounts"];
  log: Log;
  run?: RunCommand;
  writeSysctl?: WriteSysctl;
}

export interface ContainerNetworks {
  readonly host: HostNetwork;
  readonly attachments: Attachments;
}

/** Connects the two halves, without changing the machine. Throws `invalid` for an invalid subnet. */
export function containerNetworks(options: ContainerNetworksOptions): ContainerNetworks {
  const { dataDir, cniPath, proxyHosts, mounts, log } = options;
  const { virtualNetwork = DEFAULT_VIRTUAL_NETWORK, run = runCommand, writeSysctl: write = writeSysctl } =
    options;
  const subnet = { ...parseSubnet(options.subnet), further: options.furtherSubnets };
  const state: SharedState = {
    subnet,
    records: new NetworkRecords(`${dataDir}/network/records`),
    netns: new NetnsDriver({ mounts }),
    links: new VethLinks({ subnet, run, writeSysctl: write }),
    isolation: new Isolation({ subnet, virtualNetwork, proxyHosts, run }),
    traffic: new TrafficCounters({ table: `${tableName(subnet)}_traffic`, run }),
    containerLocks: new KeyedLock(),
    tableLock: new SharedLock(),
  };
  const host = new HostNetwork(state, { dataDir, virtualNetwork, run, writeSysctl: write, log });
  return { host, attachments: new Attachments(state, { host, dataDir, cniPath, run, log }) };
}
