/**
 * This node's end of the tunnel to the subnets of other nodes: one interface (wireguard.ts or vxlan.ts) and a
 * route per peer (routes.ts). Setting up, adopting and repairing the tunnel are the same operation, which
 * reads the kernel's state and changes only what differs. agent/network/tunnel/ decides who the peers are,
 * and probes them with echo.ts.
 */

import { isDeepStrictEqual } from "node:util";
import { Mutex } from "async-mutex";
import { helperEnvironment, type RunCommand, runCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import type { Log } from "../../lib/log.ts";
import { findProgram } from "../../lib/programs.ts";
import { repeat } from "../../lib/repeat.ts";
import { CheckSchedule } from "../host_watch.ts";
import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "../interface_names.ts";
import { type LinkEvent, LinkEvents } from "../link_events.ts";
import { type Chain, setOf, type Table } from "../tables.ts";
import { Commands } from "./commands.ts";
import {
  type Link,
  subnetsOf,
  type Tunnel,
  type TunnelDriver,
  type TunnelKind,
  type TunnelPlan,
} from "./contract.ts";
import { echo } from "./echo.ts";
import { reserveNetworks, type Route, routePeers } from "./routes.ts";
import { Vxlan, vxlanChains } from "./vxlan.ts";
import { WireGuard } from "./wireguard.ts";

/**
 * Interval for reading the kernel's change events, and maximum backoff between two repairs of the tunnel, in
 * milliseconds.
 */
const POLL_MS = 500, MAX_REPAIR_PAUSE_MS = 4_000;
/**
 * Interval between checks of the tunnel while the kernel reports no change and all probes are answered, in
 * milliseconds. Each check starts about nine programs.
 */
const IDLE_CHECK_MS = 300_000;
const ETHERNET_MTU = 1_500;
/**
 * The firewall keeps containers from sending to the port that a peer announces for its tunnel, but only if
 * the port is at least this number. Otherwise, a peer could announce port 53 and so cut off the containers'
 * DNS.
 */
const FIRST_UNPRIVILEGED_PORT = 1_024;

export interface KernelTunnelOptions {
  /** The tunnel's own nft table. */
  table: Table;
  /** Top-level cgroup for wireguard-go. Defaults to this process's cgroup. */
  cgroup?: string;
  log: Log;
  run?: RunCommand;
  hasProgram?: (name: string) => boolean;
}

/**
 * The tunnel in this process's network namespace. Disposal stops the supervision, and leaves the tunnel
 * working.
 */
export class KernelTunnel implements Tunnel, AsyncDisposable {
  mtu: number | undefined;
  failure: string | undefined;
  echo = echo;
  readonly #options: KernelTunnelOptions;
  readonly #commands: Commands;
  readonly #drivers: Record<TunnelKind, TunnelDriver>;
  readonly #lock = new Mutex();
  readonly #schedule = new CheckSchedule(performance.now(), IDLE_CHECK_MS, MAX_REPAIR_PAUSE_MS);
  #supervision: DisposableStack | undefined;
  #plan: TunnelPlan | undefined;
  /** The desired state of the tunnel that was last applied, successfully or not. */
  #tried: TunnelPlan | undefined;
  #pending = 0;

  constructor(options: KernelTunnelOptions) {
    const { run = runCommand, cgroup, hasProgram = isInstalled } = options;
    const commands = this.#commands = new Commands(run);
    this.#options = options;
    this.#drivers = {
      wireguard: new WireGuard({ commands, cgroup, hasProgram }),
      vxlan: new Vxlan(commands),
    };
  }

  set(plan: TunnelPlan): Promise<void> {
    if (JSON.stringify(plan) !== JSON.stringify(this.#plan)) this.#plan = plan;
    if (plan.peers.length > 0) this.#supervision ??= this.#supervise();
    return this.#reconcile({ isCheck: false });
  }

  verify(): void {
    this.#schedule.changed(performance.now());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#supervision?.dispose();
    await this.#lock.runExclusive(() => Promise.resolve());
  }

  #supervise(): DisposableStack {
    const stack = new DisposableStack();
    let events: LinkEvents | undefined;
    try {
      events = stack.use(new LinkEvents());
    } catch (error) {
      this.#options.log.warn("cannot watch the tunnel for changes, polling instead", {
        reason: reasonOf(error),
      });
    }
    const poll = () => {
      if (this.#pending > 0) return;
      if (events?.changed((event) => harms(event, this.#plan!))) this.verify();
      if (this.#schedule.isDue(performance.now())) void this.#reconcile({ isCheck: true });
    };
    stack.use(repeat(poll, { everyMs: POLL_MS }));
    return stack;
  }

  async #reconcile({ isCheck }: { isCheck: boolean }): Promise<void> {
    const { log } = this.#options;
    this.#pending++;
    await this.#lock.runExclusive(async () => {
      const plan = this.#plan!;
      const isNew = plan !== this.#tried;
      if (!isNew && !isCheck) return;
      const working = isCheck || this.failure !== undefined ? undefined : this.#tried;
      this.#tried = plan;
      if (working !== undefined && await this.#changePeers(working, plan)) return;
      try {
        const isRestored = await this.#apply(plan) && !isNew;
        if (isRestored) log.warn("the tunnel to other nodes is restored");
        this.failure = undefined;
        this.#schedule.checked(performance.now(), isRestored ? "restored" : "intact");
      } catch (error) {
        const reason = `Cannot set up the tunnel on UDP port ${plan.port}: ${reasonOf(error)}`;
        if (reason !== this.failure) {
          log.error("workloads may be unable to reach workloads on other nodes", { reason });
        }
        this.failure = reason;
        this.#schedule.checked(performance.now(), "failed");
      }
    });
    this.#pending--;
  }

  /**
   * Fast path for a change of the tunnel in which only the peers differ from the current, working
   * configuration. It starts few programs, which matters because every node does this twice for each node
   * that joins. Returns false if the whole tunnel must be reconciled.
   */
  async #changePeers(before: TunnelPlan, plan: TunnelPlan): Promise<boolean> {
    const commands = this.#commands;
    const { mtu } = this;
    const differs = (part: (plan: TunnelPlan) => unknown) => !isDeepStrictEqual(part(before), part(plan));
    if (mtu === undefined || differs((each) => ({ ...each, reserved: [], peers: each.peers[0]?.host }))) {
      return false;
    }
    try {
      if (differs(({ reserved }) => reserved)) await reserveNetworks(commands, plan.reserved);
      await this.#options.table.set(chainsOf(plan));
      if (differs(({ peers }) => peers.map((peer) => ({ ...peer, mtu: 0, isDead: false })))) {
        await this.#drivers[plan.kind].configure(plan);
      }
      if (differs(({ peers }) => peers.map((peer) => ({ ...peer, isDead: false })))) {
        await routePeers(commands, { ...plan, mtu });
      }
      return true;
    } catch (error) {
      this.#options.log.debug("cannot update the tunnel's peers, so the whole tunnel is set up again", {
        reason: reasonOf(error),
      });
      return false;
    }
  }

  /**
   * Changes the tunnel's interface, routes and firewall rules to match the desired configuration (`plan`).
   * Returns whether anything had to be changed.
   */
  async #apply(plan: TunnelPlan): Promise<boolean> {
    const commands = this.#commands;
    const driver = this.#drivers[plan.kind];
    const isNeeded = plan.peers.length > 0;
    const changes = [await reserveNetworks(commands, plan.reserved)];
    let link = await this.#link(TUNNEL_INTERFACE);
    if (link === undefined) this.mtu = undefined;
    if (link === undefined && !isNeeded) return changes[0];
    if (link !== undefined && !(isNeeded && await driver.canAdopt(link, plan))) {
      link = this.mtu = undefined;
      await commands.batch("ip", [`link delete ${TUNNEL_INTERFACE}`]);
    }
    // Set the firewall rules before creating the tunnel interface, so that the VXLAN port is never open
    // without them.
    await this.#options.table.set(isNeeded ? chainsOf(plan) : []);
    if (!isNeeded) return true;
    if (link === undefined) await driver.create(plan);
    const mtu = driver.mtu(await this.#underlayMtu(plan.peers[0].host), plan);
    changes.push(
      await commands.batch("ip", linkChanges(link, { mtu, gateway: plan.gateway })),
      await driver.configure(plan),
      await routePeers(commands, { ...plan, mtu }),
    );
    this.mtu = mtu;
    return changes.includes(true);
  }

  /** Returns an interface; undefined if it does not exist. */
  async #link(name: string): Promise<Link | undefined> {
    try {
      return (await this.#commands.list<Link>("ip", `-details address show dev ${name}`))[0];
    } catch (error) {
      if (!reasonOf(error).includes("does not exist")) throw error;
    }
  }

  /** Returns the MTU of the interface that leads to a host, or Ethernet's MTU while there is no route. */
  async #underlayMtu(host: string): Promise<number> {
    const name = (await this.#commands.list<Route>("ip", `route get ${host}`).catch(() => [])).at(0)?.dev;
    const link = name === undefined || name === TUNNEL_INTERFACE ? undefined : await this.#link(name);
    return link?.mtu ?? ETHERNET_MTU;
  }
}

/**
 * Returns the tunnel's nft chains. They keep containers from reaching the tunnel's UDP ports on other nodes.
 * They do so even while the list of nodes is not known yet from gossip, as after a restart.
 */
function chainsOf(plan: TunnelPlan): Chain[] {
  const ports = [
    plan.port,
    ...plan.peers.map(({ port }) => port).filter((port) => port >= FIRST_UNPRIVILEGED_PORT),
  ];
  const outward = `iifname "${INTERFACE_PREFIX}*" oifname != "${INTERFACE_PREFIX}*" ct direction original`;
  return [
    {
      // Filter in the hook `forward`, not `postrouting`. In `postrouting`, WireGuard's own UDP packets also
      // have the tunnel as their incoming interface, and would be dropped too.
      name: "forward",
      hook: "type filter hook forward priority filter",
      rules: [`udp dport ${setOf(ports)} ${outward} drop`],
    },
    ...refusingChains(plan),
    ...plan.kind === "vxlan" ? vxlanChains(plan) : [],
  ];
}

function refusingChains({ peers }: TunnelPlan): Chain[] {
  const dead = peers.filter(({ isDead }) => isDead).flatMap(subnetsOf);
  if (dead.length === 0) return [];
  const toDead = `ct state new ip daddr ${setOf(dead)}`;
  const rules = [`${toDead} meta l4proto tcp reject with tcp reset`, `${toDead} meta l4proto udp reject`];
  return ["forward", "output"].map((name) => ({
    name: `dead_${name}`,
    hook: `type filter hook ${name} priority filter`,
    rules,
  }));
}

/**
 * Returns the `ip` commands that bring the tunnel interface up, with the gateway as its only address. `link`
 * is undefined for a new interface.
 */
function linkChanges(link: Link | undefined, { mtu, gateway }: { mtu: number; gateway: string }): string[] {
  const addresses = link?.addr_info.flatMap(({ local }) => local?.includes(".") ? local : []) ?? [];
  const device = `dev ${TUNNEL_INTERFACE}`;
  return [
    ...addresses.includes(gateway) ? [] : [`address add ${gateway}/32 ${device}`],
    ...addresses.filter((each) => each !== gateway).map((each) => `address delete ${each} ${device}`),
    ...link?.mtu === mtu && link.flags.includes("UP") ? [] : [`link set ${device} mtu ${mtu} up`],
  ];
}

function harms(event: LinkEvent, { peers, reserved }: TunnelPlan): boolean {
  if (event.kind !== "route") return event.kind === "interface" && event.name === TUNNEL_INTERFACE;
  // React only if the removed route led to a whole subnet, that is, if its destination is a subnet's network
  // address. Routes to single containers are removed all the time, and never match this test.
  const prefix = `${event.destination}/`;
  return reserved.some((cidr) => cidr.startsWith(prefix)) ||
    peers.some((peer) => subnetsOf(peer).some((cidr) => cidr.startsWith(prefix)));
}

function isInstalled(program: string): boolean {
  return findProgram(program, helperEnvironment().PATH.split(":")) !== undefined;
}
