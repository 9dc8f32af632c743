import { statSync } from "node:fs";
import { hasPlacement } from "../../../../agent/spec/directories.ts";
import { hasHostUsers } from "../../../../agent/spec/host/host_privileges.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { printable } from "../../../output/mod.ts";
import type { Mounting } from "../deployment/deployment.ts";

/**
 * Disables the user namespace of each service that uses a device which only root can open on this node. The
 * Compose reader already does this for most devices, but assumes that devices such as /dev/net/tun are open
 * to all users. This function checks the actual permissions. Does nothing unless the user is root on a node.
 */
export function openRestrictedDevices(mounting: Mounting): void {
  if (!isRootOnNode(mounting)) return;
  const { project } = mounting;
  for (const { name, template } of project.application.services) {
    if (hasHostUsers(template) || hasPlacement(template)) continue;
    const device = template.devices.map((each) => each.split(":")[0]).find(isRestricted);
    if (device === undefined) continue;
    template.userns = "host";
    const text =
      `only root can open ${printable(device)} on this node, so ${name} runs without a user namespace, ` +
      "and its root is root on the node; to avoid that, give the device mode 666";
    project.notes = [...project.notes, { kind: "warning", text }];
    const access = {
      kind: "privilege" as const,
      name: 'user namespace "host"',
      usedBy: [`services.${name}`],
    };
    project.reaches = [...project.reaches, access];
  }
}

function isRestricted(path: string): boolean {
  const mode = path.startsWith("/") ? statSync(path, { throwIfNoEntry: false })?.mode : undefined;
  return mode !== undefined && (mode & 0o006) !== 0o006;
}
