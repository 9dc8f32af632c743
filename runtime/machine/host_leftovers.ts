/**
 * Finds and removes what a stopped agent leaves behind in the kernel and in `/run`. The agent leaves these
 * things on purpose, because running containers and the next agent need them.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { shimCgroup } from "../containerd/shim_cgroup.ts";
import { cgroupHierarchies, cgroupTree, removeCgroup } from "../kernel/cgroups.ts";
import { readIfThere } from "../kernel/kernel_files.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { silentLog } from "../lib/log.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { readMounts } from "../lib/mounts.ts";
import { QemuBlockStore } from "../mirror/mod.ts";
import { LanAddress } from "../network/floating/mod.ts";
import { Forwarding } from "../network/forwarding.ts";
import { portLoopNames, TUNNEL_INTERFACE } from "../network/interface_names.ts";
import { Ipv6Routing } from "../network/ipv6/routing.ts";
import { NETNS_DIR, NETNS_PREFIX } from "../network/netns.ts";
import { findRoutingRules } from "../network/policy/mod.ts";
import { NetworkRecords } from "../network/records.ts";
import { Routing, type WriteSysctl, writeSysctl } from "../network/routing.ts";
import { tableName } from "../network/ruleset.ts";
import { SleepRules } from "../network/sleep/rules.ts";
import { parseSubnet } from "../network/subnet.ts";
import { ROUTE_PROTOCOL } from "../network/tunnel/routes.ts";
import { AppArmor } from "../oci/apparmor.ts";

const TIMEOUT_MS = 30_000;
/** Matches the paths of state directories that, judging by the name, belong to Hypercore. */
const OWN_STATE_DIR = /^\/run\/hypercore($|[-/])/;

/**
 * Something that an agent has left on the machine, such as a network interface, a firewall table or a cgroup.
 */
export interface HostLeftover {
  /** Kind and name of this leftover as shown to the user, such as `address 192.168.127.1`. */
  name: string;
  /** Removes this leftover from the machine. Throws an Error with the reason. */
  remove(): Promise<unknown>;
}

/** The settings of an agent, which are needed to find what that agent has left behind on the host. */
export interface HostLeftoverOptions {
  dataDir: string;
  stateDir: string;
  containerdNamespace: string;
  /** Subnet of the containers, IPv4 CIDR. */
  subnet: string;
  /** Additional container subnets of the node; none if absent. */
  furtherSubnets?: readonly string[];
  run?: RunCommand;
  writeSysctl?: WriteSysctl;
  appArmor?: Pick<AppArmor, "isLoaded" | "unload">;
}

/**
 * Returns whether any container in this containerd namespace still has processes. If so, the agent's firewall
 * rules and its other leftovers on the host must not be removed, because they isolate the container.
 */
export async function hasContainers(containerdNamespace: string): Promise<boolean> {
  for (const parent of await parentCgroups(containerdNamespace)) {
    for (const cgroup of await cgroupTree(parent)) {
      if (await readIfThere(`${cgroup}/cgroup.procs`) !== "") return true;
    }
  }
  return false;
}

/**
 * Returns what an agent has left on the machine, in the order in which to remove it. The agent and its
 * containers must be stopped before the removal.
 */
export async function findHostLeftovers(options: HostLeftoverOptions): Promise<HostLeftover[]> {
  const { dataDir, stateDir, containerdNamespace, run = runCommand, appArmor = new AppArmor() } = options;
  const must = mustRun(run);
  const leftovers = await findNetworkLeftovers(options);
  const add = (name: string, remove: HostLeftover["remove"]) => leftovers.push({ name, remove });
  const copies = new QemuBlockStore({ stateDir, log: silentLog });
  for (const id of await copies.active()) add(`the daemons of the volume copy ${id}`, () => copies.end(id));
  if (appArmor.isLoaded()) add("the AppArmor profile of containers", () => appArmor.unload());
  // Remove the cgroups of both the containers and their shims. If the agent was killed, the containerd that
  // it started is still running in the shims' cgroup.
  for (const name of [containerdNamespace, shimCgroup(containerdNamespace)]) {
    for (const parent of await parentCgroups(name)) add(`cgroup ${parent}`, () => removeCgroup(parent));
  }
  // Remove the state directory only if it is one of Hypercore's own under `/run`. Any other directory may
  // contain files of other programs, or persistent files.
  if (existsSync(stateDir)) {
    const dir = Deno.realPathSync(stateDir);
    const hasData = `${existsSync(dataDir) ? Deno.realPathSync(dataDir) : dataDir}/`.startsWith(`${dir}/`);
    if (OWN_STATE_DIR.test(dir) && !hasData) add(dir, () => removeWithMounts(dir, must));
  }
  return leftovers;
}

/**
 * Returns a {@linkcode HostLeftover} for each of the floating IP addresses that a stopped agent has left
 * assigned to this machine.
 */
export async function findFloatingLeftovers(addresses: readonly string[]): Promise<HostLeftover[]> {
  const leftovers: HostLeftover[] = [];
  for (const address of addresses) {
    const lan = new LanAddress(address);
    if (await lan.isAssigned()) {
      leftovers.push({
        name: `floating address ${address}`,
        remove: () => lan.remove(),
      });
    }
  }
  return leftovers;
}

type NetworkLeftoverOptions = Pick<
  HostLeftoverOptions,
  "dataDir" | "subnet" | "furtherSubnets" | "run" | "writeSysctl"
>;

/**
 * Removes a node's subnets from the machine, including the networks and address leases of the containers. The
 * containers must already be stopped.
 */
export async function removeSubnet(options: NetworkLeftoverOptions): Promise<void> {
  // Delete the containers' veth interfaces explicitly. If a process still uses a container's network
  // namespace, the interface would otherwise remain after the firewall table that isolates it is gone.
  for (const { hostInterface } of await new NetworkRecords(`${options.dataDir}/network/records`).links()) {
    await mustRun(options.run ?? runCommand)("ip", "link", "delete", hostInterface).catch((error) => {
      if (!/Cannot find device|No such device/.test(String(error))) throw error;
    });
  }
  for (const leftover of await findNetworkLeftovers(options)) await leftover.remove();
  for (const name of ["ipam", "records"]) {
    await Deno.remove(`${options.dataDir}/network/${name}`, { recursive: true }).catch(ignoreMissing);
  }
}

async function findNetworkLeftovers(options: NetworkLeftoverOptions): Promise<HostLeftover[]> {
  const { dataDir, run = runCommand } = options;
  const subnet = { ...parseSubnet(options.subnet), further: options.furtherSubnets };
  const must = mustRun(run);
  const leftovers: HostLeftover[] = [];
  const add = (name: string, remove: HostLeftover["remove"]) => leftovers.push({ name, remove });
  const succeeds = async (program: string, ...args: string[]) =>
    await must(program, ...args).catch(() => "") !== "";

  for (const id of await new NetworkRecords(`${dataDir}/network/records`).ids()) {
    const name = NETNS_PREFIX + id;
    if (existsSync(`${NETNS_DIR}/${name}`)) {
      add(`network namespace ${name}`, () => must("ip", "netns", "delete", name));
    }
  }
  if (await succeeds("ip", "link", "show", TUNNEL_INTERFACE)) {
    // Deleting the interface also stops wireguard-go.
    add(`interface ${TUNNEL_INTERFACE}`, () => must("ip", "link", "delete", TUNNEL_INTERFACE));
  }
  const routes = ["proto", String(ROUTE_PROTOCOL)];
  if (await succeeds("ip", "route", "show", ...routes)) {
    add("routes of other nodes' subnets", () => must("ip", "route", "flush", ...routes));
  }
  for (const isIpv6 of [false, true]) {
    const removeRules = await findRoutingRules(subnet, run, isIpv6).catch(() => undefined);
    if (removeRules !== undefined) add(`${isIpv6 ? "IPv6 " : ""}routing rules`, removeRules);
  }
  for (const line of (await must("nft", "list", "tables").catch(() => "")).split("\n")) {
    if (line.includes(` ${tableName(subnet)}_`)) {
      add(`nft ${line}`, async () => {
        // Disable IPv6 forwarding before the agent's nftables table is deleted. Without the table's rules,
        // the machine would forward packets for anyone.
        if (line.endsWith("_ipv6")) await new Ipv6Routing({ dataDir, run }).disable();
        await must("nft", "delete", line);
      });
    }
  }
  const table = ["table", "inet", tableName(subnet)];
  if (await succeeds("nft", "list", ...table)) {
    add(`nft ${table.join(" ")}`, async () => {
      // Disable IP forwarding before the agent's nftables table is deleted. Without the table's rules, the
      // machine would forward packets for anyone.
      await new Routing({ dataDir, run, writeSysctl: options.writeSysctl ?? writeSysctl, log: silentLog })
        .disable();
      await must("nft", "delete", ...table);
    });
  }
  const loop = portLoopNames(subnet).entry;
  if (await succeeds("ip", "link", "show", loop)) {
    add(`interface ${loop}`, () => must("ip", "link", "delete", loop));
  }
  for (const isIpv6 of [false, true]) {
    const forwarding = new Forwarding({ subnet, run, isIpv6 });
    if (await forwarding.exists().catch(() => false)) {
      add(`${isIpv6 ? "ip6tables" : "iptables"} rules of ${subnet.cidr}`, () => forwarding.remove());
    }
  }
  const hasIpv6 = await succeeds("ip6tables", "-w", "20", "-t", "mangle", "-S", "POSTROUTING");
  const sleep = new SleepRules({ subnet, run, hasIpv6: () => hasIpv6 });
  if ((await sleep.presentQueueRules().catch(() => [])).length > 0) {
    add("iptables rules for sleeping workloads", () => sleep.removeQueueRules());
  }
  const gateway = `${subnet.gateway}/32`;
  if (await succeeds("ip", "address", "show", "dev", "lo", "to", gateway)) {
    add(`address ${subnet.gateway}`, () => must("ip", "address", "delete", gateway, "dev", "lo"));
  }
  return leftovers;
}

type MustRun = (program: string, ...args: string[]) => Promise<string>;

/** Returns a function that runs a program and returns its output, and throws `failed` if the program fails. */
function mustRun(run: RunCommand): MustRun {
  return async (program, ...args) => {
    const { code, stdout, stderr } = await run({ program, args, timeoutMs: TIMEOUT_MS });
    if (code !== 0) throw new RuntimeError("failed", stderr.trim() || `${program} exited with code ${code}`);
    return stdout;
  };
}

/**
 * Removes a directory recursively. Unmounts everything in it first, so that no files of mounted volumes or
 * host directories are deleted.
 */
async function removeWithMounts(dir: string, must: MustRun): Promise<void> {
  for (let mounts = mountsIn(dir); mounts.length > 0; mounts = mountsIn(dir)) {
    await must("umount", "--lazy", mounts.at(-1)!);
  }
  await Deno.remove(dir, { recursive: true });
}

/** Returns the mount points at and below a directory, the oldest first. */
function mountsIn(dir: string): string[] {
  return readMounts().map(({ path }) => path).filter((path) => `${path}/`.startsWith(`${dir}/`));
}

/** Returns the paths of a top-level cgroup: one with cgroups v2, otherwise one per hierarchy. */
async function parentCgroups(name: string): Promise<string[]> {
  return (await cgroupHierarchies()).map((root) => `${root}/${name}`).filter((path) => existsSync(path));
}
