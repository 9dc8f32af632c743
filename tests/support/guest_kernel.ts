import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";

/** Boot timeout that holds under emulation on a busy and slow machine, milliseconds. */
export const BOOT_TIMEOUT_MS = 600_000;

/** Returns the path of Debian's cloud kernel, which is downloaded once. */
export async function guestKernel(): Promise<string> {
  const script = fileURLToPath(new URL("../../tools/guest-kernel.sh", import.meta.url));
  const { success, stdout } = await new Deno.Command(script, { stderr: "inherit" }).output();
  assert.ok(success, "cannot download a kernel for guests");
  return new TextDecoder().decode(stdout).trim();
}

/** Returns a directory for the beginning of the PATH, with a QEMU and a virtiofsd that can suspend. They are downloaded once. */
export async function laterQemuDir(): Promise<string> {
  const script = fileURLToPath(new URL("../../tools/later-qemu.sh", import.meta.url));
  const { success, stdout } = await new Deno.Command(script, { stderr: "inherit" }).output();
  assert.ok(success, "cannot download Debian 13's QEMU");
  return new TextDecoder().decode(stdout).trim();
}

/** Returns the flags with which an agent boots virtual machines, under emulation if necessary. */
export async function vmFlags(): Promise<string[]> {
  return [
    "--vm-emulation",
    "--vm-kernel",
    await guestKernel(),
    "--vm-boot-timeout",
    `${BOOT_TIMEOUT_MS / 1000}s`,
  ];
}
