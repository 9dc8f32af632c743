import type { LinkTraffic } from "../contract/link_traffic.ts";
import type { NetworkRules } from "../contract/network_rules.ts";

/**
 * Id of the test container with which a node checks that it can run containers. No workload can have this id.
 * The test container does not take one of the networks that are created in advance for workloads, and it gets
 * no IP address if the subnets are nearly full.
 */
export const TRIAL_ID = "runtime_trial";

/** The network of a container. */
export interface ContainerNetwork {
  /** Path of the container's network namespace. */
  netnsPath: string;
  /** IPv4 address without prefix length; empty if the container has only a loopback interface. */
  address: string;
  gateway: string;
  /** Name of the node's end of the veth pair; absent if the container has only a loopback interface. */
  hostInterface?: string;
  /**
   * Whether the node routes the container's IPv6 address (ipv6/addresses.ts). This can become true after the
   * network was created.
   */
  hasIpv6?: boolean;
  /** Host uid and gid of the container's root; absent without a user namespace. */
  firstHostId?: number;
}

export interface NetworkAttachOptions {
  /** Whether to add a tap device, for runtimes that run the container in a virtual machine. */
  tap?: boolean;
  /** Whether the namespace gets only its loopback interface. */
  isLoopbackOnly?: boolean;
  /** Network rules that restrict the container's connections from the first packet on. If absent, there are no restrictions. */
  rules?: NetworkRules;
  /** Maximum number of open connections. If absent, there is no limit. */
  connectionsLimit?: number;
  /** Whether to create a user namespace that owns the network namespace and has its own id range. */
  hasUserNamespace?: boolean;
  /**
   * Name of a group of containers whose user namespaces map to the same range of host user ids. By default,
   * the container gets a range of its own.
   */
  idGroup?: string;
  /**
   * Whether the container has the seccomp filter that forbids creating setuid files. Such containers get
   * their range of host user ids from a separate pool. If the container's existing network has a range from
   * the wrong pool, the network is replaced.
   */
  isFiltered?: boolean;
  signal?: AbortSignal;
  /**
   * Called once a new network has a namespace and an address, but before it is isolated. The container can be created from then on,
   * but must not be started before {@linkcode Network.attach} resolves.
   */
  onAddress?: (container: ContainerNetwork) => void;
}

/** Numbers of objects removed by {@linkcode Network.collectGarbage}. */
export interface NetworkGarbage {
  netns: number;
  addresses: number;
  veths: number;
  rules: number;
}

/** The networks of a node's containers, as used by the engine. Every method throws `RuntimeError`. */
export interface Network {
  /**
   * Creates the container's network, and rolls it back on failure. If the network already exists, replaces
   * its rules and returns it.
   */
  attach(id: string, options?: NetworkAttachOptions): Promise<ContainerNetwork>;
  /**
   * Pauses the background creation of spare networks for future containers, until the result is disposed.
   * Call it while other work on containers is in progress.
   */
  pause(): Disposable;
  /**
   * Replaces a container's network rules immediately. Open connections are kept, except that the first rules of a
   * claim apply to the container's open connections too. Throws `not-found` if the container has no network.
   */
  setRules(id: string, rules: NetworkRules | undefined): Promise<void>;
  /**
   * Removes a container's network, even if it was created only partially. The container's processes must have
   * exited. Idempotent.
   */
  detach(id: string): Promise<void>;
  /** Returns the last counters of the links that were removed since the previous call, and then the current ones. */
  traffic(): Promise<LinkTraffic[]>;
  /** Returns the network of a container; undefined if it is missing or incomplete. */
  get(id: string): Promise<ContainerNetwork | undefined>;
  /**
   * Checks a container's network with the operation CHECK of every plugin, and verifies the isolation rules.
   * Throws `not-found`, or `failed` with the reason.
   */
  check(id: string, signal?: AbortSignal): Promise<void>;
  /**
   * Removes the networks of containers that no longer exist. Skips networks that are being attached or
   * detached. `live` returns the ids of existing containers, including those being created. It is called
   * after the networks are listed, so that the network of a new container is not removed. Aborting `signal`
   * skips the remaining networks.
   */
  collectGarbage(live: () => Promise<ReadonlySet<string>>, signal?: AbortSignal): Promise<NetworkGarbage>;
}
