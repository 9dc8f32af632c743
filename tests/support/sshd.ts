import { existsSync } from "node:fs";
import { runCommand } from "../../runtime/lib/command.ts";
import { DEADLINE_MS, until } from "./until.ts";

export interface SshdOptions {
  /** Further lines of its configuration. */
  settings: readonly string[];
  /** Starts the server; the caller ends it. */
  serve: (program: string, args: string[]) => void;
}

/** Starts OpenSSH's server with its files in `dir`. The file `key` there logs in every user, and `sshd.log` is its log. */
export async function startSshd(dir: string, { settings, serve }: SshdOptions): Promise<void> {
  for (const name of ["host_key", "key"]) {
    const args = ["-qt", "ed25519", "-N", "", "-f", `${dir}/${name}`];
    const { code, stderr } = await runCommand({ program: "ssh-keygen", args, timeoutMs: DEADLINE_MS });
    if (code !== 0) throw new Error(`ssh-keygen ended with ${code}: ${stderr}`);
  }
  // Its service would create this.
  if (Deno.uid() === 0) await Deno.mkdir("/run/sshd", { recursive: true, mode: 0o755 });
  const lines = [
    `HostKey ${dir}/host_key`,
    `PidFile ${dir}/pid`,
    `AuthorizedKeysFile ${dir}/key.pub`,
    "StrictModes no",
    "PasswordAuthentication no",
    "KexAlgorithms curve25519-sha256",
    ...settings,
  ];
  await Deno.writeTextFile(`${dir}/sshd_config`, `${lines.join("\n")}\n`);
  serve("/usr/sbin/sshd", ["-D", "-f", `${dir}/sshd_config`, "-E", `${dir}/sshd.log`]);
  await until("sshd listens", () => existsSync(`${dir}/pid`));
}
