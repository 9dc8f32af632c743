import { existsSync } from "node:fs";
import { MIRROR_PORTS } from "../../../runtime/mirror/requirements.ts";
import { INTERFACE_PREFIX } from "../../../runtime/network/interface_names.ts";
import { type AgentSettings, isActive, type Machine } from "./machine.ts";
import type { InstalledFile } from "./layout.ts";

const INTERFACES = `${INTERFACE_PREFIX}*`;
const HEADING = "# The Hypercore agent configures the interfaces of its workloads itself.";

/** Files that declare the agent's interfaces unmanaged. Each is installed if the machine has the directory `of`. */
const NETWORK_MANAGERS = [
  {
    of: "/etc/NetworkManager",
    service: "NetworkManager.service",
    path: "/etc/NetworkManager/conf.d/hypercore.conf",
    // Another file can replace `unmanaged-devices`, but a reload of version 1.52 does not apply `managed` to existing interfaces.
    text: `${HEADING}\n[keyfile]\nunmanaged-devices+=interface-name:${INTERFACES}\n\n` +
      `[device-hypercore]\nmatch-device=interface-name:${INTERFACES}\nmanaged=0\n`,
  },
  {
    of: "/etc/systemd/network",
    service: "systemd-networkd.service",
    // The first file that matches an interface applies.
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
 * Returns what the user must do for the machine's firewall and DHCP client, whose settings an installation does not change. Empty if
 * there is nothing to do.
 */
export async function networkAdvice(
  machine: Machine,
  { read, settings }: { read: (path: string) => string | undefined; settings: AgentSettings },
): Promise<string> {
  const { clusterPort } = settings;
  const cluster = [
    `${clusterPort}/tcp`,
    `${clusterPort}/udp`,
    `${clusterPort + 1}/tcp`,
    `${clusterPort + 1}/udp`,
  ];
  const published = "for each port that workloads publish, such as 8080:";
  const lines: string[] = [];
  if (/^ENABLED=yes$/m.test(read("/etc/ufw/ufw.conf") ?? "")) {
    lines.push(
      "ufw is active and blocks connections from other machines until you open ports",
      `  ${published}`,
      "    ufw allow 8080/tcp",
      "  for the other nodes of a cluster:",
      `    ${cluster.map((port) => `ufw allow ${port}`).join(" && ")}`,
      "  for mirrored volumes:",
      `    ufw allow ${MIRROR_PORTS.first}:${MIRROR_PORTS.last}/tcp`,
    );
  }
  if (await isActive(machine, "firewalld.service")) {
    const change = (flags: string) => `    firewall-cmd --permanent ${flags} && firewall-cmd --reload`;
    lines.push(
      "firewalld is active and blocks connections from workloads and other machines until you open ports",
      "  for the connections of workloads:",
      change(`--zone=trusted --add-interface=${INTERFACE_PREFIX}+`),
      `  ${published}`,
      change("--add-port=8080/tcp"),
      "  for the other nodes of a cluster:",
      change(cluster.map((port) => `--add-port=${port}`).join(" ")),
      "  for mirrored volumes:",
      change(`--add-port=${MIRROR_PORTS.first}-${MIRROR_PORTS.last}/tcp`),
    );
  }
  if (await isActive(machine, "dhcpcd.service") && !read("/etc/dhcpcd.conf")?.includes(INTERFACES)) {
    lines.push(
      "dhcpcd is active and would configure the interfaces of workloads; exclude them:",
      `    sed -i '1i denyinterfaces ${INTERFACES}' /etc/dhcpcd.conf && systemctl restart dhcpcd`,
    );
  }
  return lines.map((line) => `${line}\n`).join("");
}
