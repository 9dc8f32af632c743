import { fileURLToPath } from "node:url";

/** The Debian suite with whose QEMU a holder takes each data path of mirrored volumes. tests/long/later-qemu.sh sets the variable. */
const SUITES = { "two-trip": "bookworm", "one-trip": Deno.env.get("HYPERCORE_QEMU_SUITE") ?? "trixie" };

/** Whether the one-trip path has QEMU 11; see tools/upstream-bugs/qemu-11-fuse-small-serial-writes.sh. */
export const HAS_SERIAL_WRITES = SUITES["one-trip"] === "forky";

/** A data path of mirrored volumes. */
export type PathName = keyof typeof SUITES;

/**
 * Returns a directory whose only program is a qemu-storage-daemon for a data path: Debian 12's for two trips, and Debian 13's for
 * one. Any user can run it. It is downloaded once, unless it is the machine's own. Needs root; throws if it cannot be had.
 */
export async function storageDaemonDir(path: PathName): Promise<string> {
  const script = fileURLToPath(new URL("../../tools/storage-daemon.sh", import.meta.url));
  const { success, stdout, stderr } = await new Deno.Command(script, { args: [SUITES[path]] }).output();
  const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes).trim();
  if (!success) throw new Error(`Cannot get the QEMU of Debian "${SUITES[path]}": ${text(stderr)}`);
  return text(stdout);
}
