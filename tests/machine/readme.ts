import assert from "node:assert/strict";
import { missingPackages } from "../../cli/commands/install/machine.ts";
import { commandsOf } from "../support/documents.ts";
import { LAN_ADDRESS, type Machine } from "./machine.ts";

/** Address of the registry that stands for Docker Hub. */
export const REGISTRY = `${LAN_ADDRESS}:5000`;
/** Directory with the files of `make release`. */
export const RELEASE = `${Deno.env.get("HYPERCORE_BUILDS")}/release`;
/** Packages that an installation may ask for. */
export const INSTALLED_PACKAGES = [
  ...missingPackages(() => false, { needsWireGuard: true }),
  ...["restic", "catatonit", "qemu-system-common", "qemu-utils"],
];

/** Returns the first command of the README that contains a text, or matches a pattern. */
export function readmeCommand(text: string | RegExp): string {
  return commandsOf("README.md").find((command) =>
    typeof text === "string" ? command.includes(text) : text.test(command)
  ) ??
    assert.fail(`the README has no "${text}"`);
}

/** Returns a script that runs a command in a terminal, where someone keeps answering yes. */
export function answeringYes(command: string): string {
  return `while sleep 5; do echo y || break; done | script -qec '${command}' /dev/null`;
}

/** Makes an agent that is installed later use {@linkcode REGISTRY}. */
export async function useRegistry(machine: Machine): Promise<void> {
  await machine.run(`mkdir -p /etc/systemd/system/hypercore.service.d
    printf '[Service]\\nEnvironment=%s\\n' HYPERCORE_REGISTRY_MIRROR=docker.io=http://${REGISTRY} \\
      HYPERCORE_VM_BOOT_TIMEOUT=10m HYPERCORE_INSECURE_REGISTRY=${REGISTRY} >/etc/systemd/system/hypercore.service.d/mirror.conf`);
}

/** Gives an empty machine the released executable, and installs it as the README says. */
export async function installFile(machine: Machine): Promise<void> {
  await useRegistry(machine);
  await machine.put([`hypercore-linux-${machine.arch}`], { from: RELEASE, to: "/root" });
  const screen = await machine.run(
    `${readmeCommand("chmod").replace("amd64", machine.arch)}; ${
      answeringYes(readmeCommand(/hypercore install$/))
    } || { journalctl -u hypercore; exit 1; }`,
  );
  assert.match(screen, /required: containerd[^]*\[y\/N\][^]*the agent is ready/);
  assert.doesNotMatch(screen, /cannot store mirrored volumes/);
}

/** Starts nginx as the README says, and gets its page from another host. */
export async function reachNginx(machine: Machine): Promise<void> {
  await machine.run(readmeCommand("spawn nginx"));
  assert.match(await machine.page(8080), /Welcome to nginx/);
  assert.match(await machine.run("hypercore ps"), /web .* running/);
}
