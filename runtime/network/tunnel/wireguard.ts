import { cgroupEntries } from "../../containerd/shim_cgroup.ts";
import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import { formatHostPort } from "../../lib/hosts.ts";
import { commandLine } from "../../lib/wording/command_line.ts";
import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "../interface_names.ts";
import type { Commands } from "./commands.ts";
import { type Link, subnetsOf, type TunnelDriver, type TunnelPeer, type TunnelPlan } from "./contract.ts";

/** Maximum number of peers to which a node behind NAT sends keepalives. With more, the NAT must forward the tunnel's port. */
export const MAX_KEPT_ALIVE = 256;
/** Interval between keepalives, in seconds, as wg(8) recommends. */
const KEEPALIVE_S = "25";
/** Lifetime of a WireGuard session, in seconds: Reject-After-Time in §6.1 of the WireGuard paper. */
const SESSION_S = 180;
/**
 * Total size of the IPv6, UDP and WireGuard headers, the unit of WireGuard's padding, and WireGuard's usual
 * MTU, in bytes.
 */
const OVERHEAD = 80, PADDING = 16, USUAL_MTU = 1_420;
/**
 * Shell script that joins the cgroups whose `cgroup.procs` files are the arguments, and starts wireguard-go
 * for the interface `$0` in a new session.
 */
const START = /* sh */ 'for procs; do echo $$ >"$procs" || exit; done; exec setsid --wait wireguard-go "$0"';

export interface WireGuardOptions {
  commands: Commands;
  /** Top-level cgroup for wireguard-go. Defaults to this process's cgroup. */
  cgroup?: string;
  hasProgram: (name: string) => boolean;
}

/**
 * The tunnel driver for WireGuard. Uses the kernel module if available, and otherwise wireguard-go. That
 * daemon exits when its interface is deleted, and the interface disappears when the daemon exits.
 */
export class WireGuard implements TunnelDriver {
  readonly #options: WireGuardOptions;
  /** Name by which `wg` finds the interface. */
  #name = TUNNEL_INTERFACE;
  #daemonName: string | undefined;
  /** The endpoints that the peers had announced when the tunnel was last configured, by public key. */
  #announced = new Map<string, string>();

  constructor(options: WireGuardOptions) {
    this.#options = options;
  }

  mtu(underlay: number): number {
    const room = underlay - OVERHEAD;
    return room >= USUAL_MTU ? USUAL_MTU : room - room % PADDING;
  }

  async canAdopt({ linkinfo }: Link): Promise<boolean> {
    const isDaemon = linkinfo?.info_kind === "tun";
    this.#name = isDaemon ? await this.#nameOfDaemon() : TUNNEL_INTERFACE;
    return isDaemon || linkinfo?.info_kind === "wireguard";
  }

  async create(): Promise<void> {
    try {
      await this.#options.commands.batch("ip", [`link add ${TUNNEL_INTERFACE} type wireguard`]);
      this.#name = TUNNEL_INTERFACE;
    } catch (error) {
      if (!/Unknown device type|not supported/.test(reasonOf(error))) throw error;
      await this.#startDaemon();
    }
  }

  async configure(plan: TunnelPlan): Promise<boolean> {
    const { commands } = this.#options;
    this.#require({ "wg": "wireguard-tools" });
    const dump = await commands.output(["wg", "show", this.#name, "dump"]);
    const [[privateKey, , port], ...rows] = dump.trim().split("\n").map((line) => line.split("\t"));
    const present = new Map(rows.map((row) => [row[0], row]));
    const announced = new Map(plan.peers.map((peer) => [peer.publicKey, formatHostPort(peer)]));
    const removals = rows.flatMap(([key]) => announced.has(key) ? [] : ["peer", key, "remove"]);
    if (removals.length > 0) await commands.output(["wg", "set", this.#name, ...removals]);

    const keepalive = plan.isBehindNat && plan.peers.length <= MAX_KEPT_ALIVE ? KEEPALIVE_S : "off";
    const lines = [
      ...privateKey === plan.privateKey ? [] : [`PrivateKey=${plan.privateKey}`],
      ...Number(port) === plan.port ? [] : [`ListenPort=${plan.port}`],
      ...plan.peers.flatMap((peer) => this.#section(peer, { row: present.get(peer.publicKey), keepalive })),
    ];
    if (lines.length > 0) {
      await commands.output(
        ["wg", "addconf", this.#name, "/dev/stdin"],
        `[Interface]\n${lines.join("\n")}\n`,
      );
    }
    this.#announced = announced;
    return removals.length + lines.length > 0;
  }

  /**
   * Returns the WireGuard configuration lines for a peer. Returns none if the peer is already configured
   * correctly, judging by `row`, its line in the output of `wg show dump`.
   */
  #section(peer: TunnelPeer, { row = [], keepalive }: { row?: string[]; keepalive: string }): string[] {
    const [, , endpoint, allowed, handshakeS, , , presentKeepalive] = row;
    const wanted = formatHostPort(peer);
    const hasMoved = (this.#announced.get(peer.publicKey) ?? wanted) !== wanted;
    // Keep an endpoint that WireGuard has learned from the peer's packets. Behind NAT it differs from the
    // announced endpoint, and `wg syncconf` would undo it.
    const keepsEndpoint = endpoint === wanted ||
      (!hasMoved && Date.now() / 1_000 - Number(handshakeS) < SESSION_S);
    const subnets = subnetsOf(peer).sort().join();
    if (keepsEndpoint && allowed?.split(",").sort().join() === subnets && presentKeepalive === keepalive) {
      return [];
    }
    return [
      "[Peer]",
      `PublicKey=${peer.publicKey}`,
      `AllowedIPs=${subnets}`,
      `PersistentKeepalive=${keepalive}`,
      ...keepsEndpoint ? [] : [`Endpoint=${wanted}`],
    ];
  }

  async #startDaemon(): Promise<void> {
    const { commands, cgroup } = this.#options;
    this.#require({ "wg": "wireguard-tools", "wireguard-go": "wireguard-go" });
    const name = this.#name = await this.#nameOfDaemon();
    const ask = () => commands.output(["wg", "show", name, "listen-port"]);
    // Start wireguard-go only if it does not respond to a query. It may already be running, if a previous
    // agent started it and was killed before renaming the interface.
    await ask().catch(async () => {
      await commands.output(["sh", "-c", START, name, ...cgroup ? await cgroupEntries(cgroup) : []]);
      // Wait until wireguard-go responds before renaming its interface. It looks up the interface by name
      // during startup, so an earlier rename would break it.
      await ask();
    });
    await commands.batch("ip", [`link set ${name} name ${TUNNEL_INTERFACE}`]);
  }

  /**
   * Returns the name with which wireguard-go creates its interface. The name is also used for the control
   * socket in /run/wireguard, which all network namespaces share, so it contains the number of this
   * namespace.
   */
  async #nameOfDaemon(): Promise<string> {
    return this.#daemonName ??= `${INTERFACE_PREFIX}w${
      (await this.#options.commands.output(["readlink", "/proc/self/ns/net"])).replace(/\D/g, "")
    }`;
  }

  /** Throws `precondition` if a program is missing. `packages` maps each program to its Debian package. */
  #require(packages: Record<string, string>): void {
    const missing = Object.keys(packages).filter((name) => !this.#options.hasProgram(name));
    if (missing.length === 0) return;
    const names = missing.map((name) => packages[name]);
    throw new RuntimeError(
      "precondition",
      `this machine lacks ${
        missing.join(" and ")
      }; run "${commandLine`apt-get install --no-install-recommends ${names}`}"`,
    );
  }
}
