import { existsSync } from "node:fs";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import {
  adviceFor,
  type Block,
  blocksOf,
  clusterPorts,
} from "../../../runtime/network/foreign_firewalls/mod.ts";
import { INTERFACE_PREFIX } from "../../../runtime/network/interface_names.ts";
import { type AgentSettings, isActive, type Machine } from "./machine.ts";
import type { InstalledFile } from "./layout.ts";

const INTERFACES = `${INTERFACE_PREFIX}*`;
const HEADING = "# The Hypercore agent configures the interfaces of its workloads itself.";

/**
 * Configuration files that tell network managers to ignore the agent's interfaces. Each is installed only if
 * the directory in its field `of` exists.
 */
const NETWORK_MANAGERS = [
  {
    of: "/etc/NetworkManager",
    service: "NetworkManager.service",
    path: "/etc/NetworkManager/conf.d/hypercore.conf",
    // Mark the interfaces as unmanaged in two ways, because each can fail. Another file can override
    // `unmanaged-devices`, and a reload of NetworkManager 1.52 does not apply `managed=0` to existing
    // interfaces.
    text: `${HEADING}\n[keyfile]\nunmanaged-devices+=interface-name:${INTERFACES}\n\n` +
      `[device-hypercore]\nmatch-device=interface-name:${INTERFACES}\nmanaged=0\n`,
  },
  {
    of: "/etc/systemd/network",
    service: "systemd-networkd.service",
    // The prefix `00-` makes this file sort first, because systemd-networkd uses the first file that matches
    // an interface.
    path: "/etc/systemd/network/00-hypercore.network",
    text: `${HEADING}\n[Match]\nName=${INTERFACES}\n\n[Link]\nUnmanaged=yes\n`,
  },
];

/** Returns the files that keep the machine's network managers away from the agent's interfaces. */
export async function networkManagerFiles(machine: Machine): Promise<InstalledFile[]> {
  const files: InstalledFile[] = [];
  for (const { of, service, path, text } of NETWORK_MANAGERS) {
    if (!existsSync(machine.root + of)) continue;
    files.push({ path, text, ...await isActive(machine, service) && { reloads: service } });
  }
  return files;
}

/**
 * Returns instructions for adjusting the machine's firewall and DHCP client, which the installation does not
 * change itself. Returns an empty string if nothing is needed.
 */
export async function networkAdvice(
  machine: Machine,
  { read, settings }: { read: (path: string) => string | undefined; settings: AgentSettings },
): Promise<string> {
  const lines = await firewallAdvice(machine, settings);
  if (await isActive(machine, "dhcpcd.service") && !read("/etc/dhcpcd.conf")?.includes(INTERFACES)) {
    lines.push(
      "dhcpcd is active and would configure the interfaces of workloads; exclude them:",
      `    sed -i '1i denyinterfaces ${INTERFACES}' /etc/dhcpcd.conf && systemctl restart dhcpcd`,
    );
  }
  return lines.map((line) => `${line}\n`).join("");
}

/**
 * Returns lines that name each firewall chain that would drop traffic of workloads or other nodes, with the
 * commands that allow it.
 */
async function firewallAdvice({ firewall }: Machine, { clusterPort }: AgentSettings): Promise<string[]> {
  if (firewall === undefined) return [];
  const ports = clusterPorts({ gossip: clusterPort });
  let blocks: Block[];
  try {
    const { interfaces, ...rules } = await firewall();
    blocks = blocksOf(rules, { interfaces, ports, peers: [], remoteWorkloads: [], nameServers: [] });
  } catch (error) {
    return [`cannot tell whether a firewall blocks the cluster's traffic: ${reasonOf(error)}`];
  }
  // Whether the agent itself adds rules to this blocking iptables chain to let its workloads' traffic
  // through.
  const isOpened = ({ tool, table, hook, opening }: Block) =>
    tool !== "nft" && table === "filter" && hook !== "output" && opening.endsWith("-workloads");
  const isForNodes = ({ need, port }: Block) => port > 0 && ports.some((each) => each.need === need);
  const sure = blocks.filter((block) => block.certainty === "all" && !isOpened(block));
  return [false, true].flatMap((forNodes) =>
    adviceFor(sure.filter((block) => isForNodes(block) === forNodes)).flatMap((
      { where, what, rest, commands },
    ) => [
      `the firewall blocks required traffic${forNodes ? " from other nodes" : ""}: ${where} drops ${what}`,
      `  ${forNodes ? "for a cluster, " : ""}run these commands${rest && `, and ${rest}`}:`,
      ...commands.map((command) => `    ${command}`),
    ])
  );
}
