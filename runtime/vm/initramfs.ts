import { Buffer } from "node:buffer";
import { basename, dirname } from "node:path";
import { removeAll } from "../lib/files.ts";
import control from "./guest/control.sh" with { type: "text" };
import dockerDisk from "./guest/docker_disk.sh" with { type: "text" };
import enter from "./guest/enter.sh" with { type: "text" };
import flush from "./guest/flush.sh" with { type: "text" };
import init from "./guest/init.sh" with { type: "text" };
import privileged from "./guest/privileged.sh" with { type: "text" };
import type { FindProgram, Kernel } from "./kernel.ts";
import { librariesOf, outputOf } from "./programs.ts";

/**
 * The host programs that are copied into a guest. Each key is the name in the guest, and the value is the
 * name on the host.
 */
const PROGRAMS = { busybox: "busybox", crun: "crun", dropbear: "dropbear", gnutar: "tar" };

/**
 * Contents of the scripts and configuration files in a virtual machine's initramfs, by path. They are built
 * into the agent, while the initramfs's other files are copied from the host.
 */
export const GUEST_TEXTS: Readonly<Record<string, string>> = {
  "init": init,
  "bin/control": control,
  "bin/enter": enter,
  "bin/flush": flush,
  "bin/privileged": privileged,
  "bin/docker-disk": dockerDisk,
  "etc/passwd": "root::0:0::/:/bin/sh\n",
  "etc/fstab": ["/proc proc", "/sys sysfs", "/sys/fs/cgroup cgroup2", "/run tmpfs", "/dev/pts devpts"]
    .map((line) => `none ${line} defaults\n`).join(""),
};

/**
 * An entry of the initramfs: a file if it has `data`, a symbolic link if it has `link`, and otherwise a
 * directory. The path is relative.
 */
interface Entry {
  path: string;
  data?: Uint8Array | string;
  link?: string;
}

/**
 * Builds a guest's initramfs from programs that are installed on the host. All programs and libraries go into
 * /bin, so that one mount makes them available to the container. Also returns the paths of the host files
 * that were included. Throws `precondition`.
 */
export async function buildInitramfs(
  modules: Kernel["modules"],
  find: FindProgram,
): Promise<{ archive: Uint8Array; sources: string[] }> {
  const files = new Map(Object.entries(PROGRAMS).map(([name, program]) => [name, find(program)]));
  const linked = ["crun", "dropbear", "gnutar"].map((name) => files.get(name)!);
  for (const path of await librariesOf(linked, find)) files.set(basename(path), path);
  const applets = (await outputOf(files.get("busybox")!, ["--list"])).trim().split("\n");
  const archive = cpio([
    ...["dev", "proc", "sys", "run", "share"].map((path) => ({ path })),
    ...["lib", "lib64"].map((path) => ({ path, link: "bin" })),
    ...applets.filter((name) => !files.has(name)).map((name) => ({ path: `bin/${name}`, link: "busybox" })),
    ...await Array.fromAsync(
      files,
      async ([name, path]) => ({ path: `bin/${name}`, data: await Deno.readFile(path) }),
    ),
    ...modules.map(({ name, data }) => ({ path: `modules/${name}`, data })),
    ...Object.entries(GUEST_TEXTS).map(([path, data]) => ({ path, data })),
    { path: "etc/host_key", data: await hostKey(find("dropbearkey")) },
  ]);
  return { archive, sources: [...files.values(), ...modules.map(({ source }) => source)] };
}

/**
 * Generates a host key for dropbear, the SSH server in guests. The key need not be secret, because SSH runs
 * only over a private link between a guest and its supervisor on the host.
 */
async function hostKey(dropbearkey: string): Promise<Uint8Array> {
  const dir = await Deno.makeTempDir();
  try {
    await outputOf(dropbearkey, ["-t", "ed25519", "-f", `${dir}/key`]);
    return await Deno.readFile(`${dir}/key`);
  } finally {
    await removeAll(dir);
  }
}

/**
 * Returns a cpio archive with the entries and their parent directories, in the format of Linux's
 * early-userspace/buffer-format.rst. All entries are owned by root.
 */
function cpio(entries: readonly Entry[]): Uint8Array {
  const parts: Uint8Array[] = [];
  const added = new Set(["."]);
  const add = ({ path, data, link }: Entry) => {
    if (added.has(path)) return;
    add({ path: dirname(path) });
    added.add(path);
    const mode = data !== undefined ? 0o100755 : link !== undefined ? 0o120777 : 0o40755;
    const content = Buffer.from(data ?? link ?? "");
    const fields = [added.size, mode, 0, 0, 1, 0, content.length, 0, 0, 0, 0, Buffer.byteLength(path) + 1, 0];
    const head = `070701${fields.map((field) => field.toString(16).padStart(8, "0")).join("")}${path}\0`;
    for (const part of [Buffer.from(head), content]) parts.push(part, new Uint8Array(-part.length & 3));
  };
  for (const entry of [...entries, { path: "TRAILER!!!" }]) add(entry);
  return Buffer.concat(parts);
}
