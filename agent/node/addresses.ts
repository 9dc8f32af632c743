import { Mutex } from "async-mutex";
import { Endpoint, type InterfaceAddress } from "../../gossip/mod.ts";
import { Changes } from "../../runtime/lib/changes.ts";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { AddressEvents } from "../../runtime/network/address_events.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { repeat } from "../../runtime/lib/repeat.ts";
import {
  type AddressHistory,
  lastingAddress,
  type MachineNetwork,
  offeredAddresses,
  OwnAddress,
} from "../cluster/state/own_address.ts";
import type { AgentConfig, ClusterConfig } from "../config.ts";
import { readMachineNetwork } from "./machine_network.ts";
import { readRememberedAddress, rememberAddress } from "./remembered_address.ts";

/** How often the kernel's address change events are read, in milliseconds. */
const POLL_MS = 500;
const ADVERTISE = "--advertise-addr";
const WILDCARDS = ["0.0.0.0", "::"];

/** The cluster operations that {@linkcode NodeAddresses} needs. */
export interface AddressedCluster {
  /** Returns the last known addresses of the other members. */
  peerHosts(): string[];
  /** Reports whether this node is the only member of a cluster that others join by enrolment. */
  isAlone(): boolean;
  /** Announces a new address of this node, and replaces the connections that use the former address. */
  moveTo(host: string): void;
  /** Contacts other members soon, because this node may have been unreachable. */
  reconnect(): void;
}

export interface NodeAddressesOptions {
  /** The gateway address that the agent itself assigns to the machine. */
  gateway?: string;
  /** Whether this node is the only member of a cluster that others join by enrolment. */
  isAlone: boolean;
  log: Log;
}

/**
 * Tracks the IP addresses of this machine. If the node's address was chosen automatically and the machine
 * gets a different one, announces the new address without a restart, which would close all the agent's ports.
 * If an address that was set by a flag disappears, logs an error, because only the operator can choose another.
 */
export class NodeAddresses implements AsyncDisposable {
  readonly #log: Log;
  /**
   * The addresses that the agent itself assigns to the machine: the gateway and floating addresses. They
   * never become the node's address.
   */
  readonly #assigned: readonly string[];
  /** The automatically chosen address of this node. Absent if a flag sets the address. */
  readonly #own: OwnAddress | undefined;
  /**
   * The node's IP addresses that are set by command-line flags. `isPresent` says whether the machine
   * currently has the address. It is undefined if the machine has never had it, for example behind NAT.
   */
  readonly #fixed: { flag: string; host: string; isPresent?: boolean }[];
  /** Notified whenever the machine's addresses may have changed. */
  readonly changes = new Changes();
  readonly #events: AddressEvents | undefined;
  readonly #dataDir: string;
  /** Whether the node listens on IPv6 addresses too. */
  readonly #hasIpv6: boolean;
  readonly #storing = new Mutex();
  #stored: InterfaceAddress | undefined;
  #cluster: AddressedCluster | undefined;

  private constructor(config: AgentConfig, options: NodeAddressesOptions & AddressHistory) {
    const { advertise, bind } = config.cluster;
    const { gateway, log } = options;
    this.#dataDir = config.dataDir;
    this.#hasIpv6 = bind.host === "::";
    this.#stored = options.proven;
    this.#log = log;
    this.#assigned = [gateway ?? [], config.entry?.addresses ?? []].flat();
    this.#fixed = fixedAddresses(config).filter(({ host }) => host !== gateway);
    try {
      // Subscribe before reading the addresses, so that no change after the first read is missed.
      this.#events = new AddressEvents();
    } catch (error) {
      log.warn("cannot watch this machine's IP addresses for changes, polling instead", {
        error: reasonOf(error),
      });
    }
    const network = this.read();
    if (isAutomatic(config.cluster)) this.#own = new OwnAddress(network, options);
    this.#checkFixed(network);
    if (this.#fixed.some(({ flag, isPresent }) => flag === ADVERTISE && !isPresent)) {
      log.warn(`this machine does not have the address of ${ADVERTISE}, which works only behind NAT`, {
        address: advertise?.host,
      });
    }
  }

  /**
   * Chooses the node's address. Prefers the address from the last run if a joining node has proved it
   * reachable.
   */
  static async open(config: AgentConfig, options: NodeAddressesOptions): Promise<NodeAddresses> {
    const proven = await readRememberedAddress(config.dataDir, options.log);
    return new NodeAddresses(config, { ...options, proven });
  }

  /** The automatically chosen address that the node announces. Undefined if a flag sets the address. */
  get automatic(): string | undefined {
    return this.#own?.address;
  }

  /**
   * Returns the current network configuration of this machine, without the addresses that the agent itself
   * assigns.
   */
  read(): MachineNetwork {
    return readMachineNetwork(this.#assigned);
  }

  /**
   * Returns the addresses at which a joining node should try to reach this node. If the list is empty, the
   * joining node should use only the address that this node announces.
   */
  offered(): string[] {
    if (!this.#mayLearn()) return [];
    return offeredAddresses(this.read()).filter((host) => this.#hasIpv6 || !host.includes(":"));
  }

  /**
   * Returns the address that this node should adopt if a joining node reaches it at the local address `host`.
   * Returns undefined if the node's address must not change.
   */
  learnable(host: string): InterfaceAddress | undefined {
    if (!this.#mayLearn()) return undefined;
    const network = this.read();
    return lastingAddress(host, network) ?? lastingAddress(this.#own!.address, network);
  }

  /**
   * Makes `learned` this node's advertised address and stores it, because a joining node has reached this
   * node at that address. The address must come from {@linkcode learnable}. Never throws.
   */
  async learn(learned: InterfaceAddress): Promise<void> {
    const former = this.#own!.address;
    const { address } = learned;
    this.#own!.prove(learned);
    if (address !== former) {
      this.#log.info("this node now announces the address at which the first joining node reached it", {
        address,
        former,
      });
      this.#cluster!.moveTo(address);
      this.changes.notify();
    }
    await this.#store();
  }

  /** Watches this machine's IP addresses for changes until the result is disposed. */
  follow(cluster: AddressedCluster): Disposable {
    this.#cluster = cluster;
    const check = () => {
      try {
        this.#check(cluster);
      } catch (error) {
        this.#log.error("cannot check this machine's IP addresses for changes", { reason: reasonOf(error) });
      }
    };
    check();
    return repeat(() => {
      if ((this.#events?.changed(this.#assigned) ?? true) || this.#own?.isLost) check();
    }, { everyMs: POLL_MS });
  }

  /** Throws an Error with the reason if the machine lacks an address that the node needs. */
  assertPresent(): void {
    const gone = this.#fixed.find(({ isPresent }) => isPresent === false);
    if (gone !== undefined) throw new Error(goneText(gone));
    if (this.#own?.isLost && this.#cluster?.peerHosts().length) {
      throw new Error(`this machine has lost its address ${this.#own.address}, and has no other one yet`);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#events?.[Symbol.dispose]();
    await this.#storing.waitForUnlock();
  }

  #mayLearn(): boolean {
    return this.#own !== undefined && this.#cluster?.isAlone() === true;
  }

  async #store(): Promise<void> {
    await this.#storing.runExclusive(async () => {
      const proven = this.#own?.proven;
      const stored = this.#stored;
      if (proven === undefined || (proven.name === stored?.name && proven.address === stored.address)) return;
      await rememberAddress(this.#dataDir, proven);
      this.#stored = proven;
    }).catch((error) => this.#log.error("cannot store this node's address", { reason: reasonOf(error) }));
  }

  #check(cluster: AddressedCluster): void {
    const network = this.read();
    if (this.#checkFixed(network)) cluster.reconnect();
    const own = this.#own;
    if (own !== undefined) {
      const { address: former, isLost: wasLost } = own;
      own.update(performance.now(), { ...network, peers: cluster.peerHosts() });
      const { address, isLost } = own;
      if (address !== former) {
        this.#log.info("this node has a new address", { address, former });
        cluster.moveTo(address);
      } else if (wasLost && !isLost) {
        this.#log.info("this node has its address again", { address });
        cluster.reconnect();
      } else if (isLost && !wasLost) {
        this.#log.warn("this node has lost its IP address, and is waiting for a new one", { address });
      }
      void this.#store();
    }
    this.changes.notify();
  }

  /**
   * Logs each IP address from the agent's flags that the machine has lost or regained. Returns whether any
   * was regained.
   */
  #checkFixed({ addresses }: MachineNetwork): boolean {
    let hasReturned = false;
    for (const fixed of this.#fixed) {
      const isPresent = addresses.some(({ address }) => address === fixed.host);
      if (!isPresent && fixed.isPresent) {
        this.#log.error("this machine has lost a configured address", { reason: goneText(fixed) });
      }
      if (isPresent && fixed.isPresent === false) {
        this.#log.info("this node has its address again", { address: fixed.host, flag: fixed.flag });
        hasReturned = true;
      }
      if (isPresent || fixed.isPresent) fixed.isPresent = isPresent;
    }
    return hasReturned;
  }
}

/** Returns whether the address that a node announces is chosen automatically, because no flag sets it. */
export function isAutomatic({ bind, advertise }: ClusterConfig): boolean {
  return advertise === undefined && WILDCARDS.includes(bind.host);
}

/**
 * Returns the specific (non-wildcard, non-loopback) IP addresses that flags set, in the notation of
 * `Deno.networkInterfaces`.
 */
function fixedAddresses(config: AgentConfig): { flag: string; host: string }[] {
  const given: [flag: string, host: string | undefined][] = [
    ["--cluster-bind-addr", config.cluster.bind.host],
    [ADVERTISE, config.cluster.advertise?.host],
    ["--grpc-bind-addr", config.grpcBindAddr.host],
    ["--http-bind-addr", config.httpBindAddr.host],
    ...config.proxyBindHosts.map((host): [string, string] => ["--proxy-bind-addr", host]),
  ];
  return given.flatMap(([flag, text = ""]) => {
    const host = Endpoint.parse(text, 0)?.host;
    return host === undefined || WILDCARDS.includes(host) || isLoopback(host) ? [] : [{ flag, host }];
  });
}

function goneText({ flag, host }: { flag: string; host: string }): string {
  return `this machine no longer has ${host}, the address of ${flag}; restore it, or change the flag and restart the agent`;
}
