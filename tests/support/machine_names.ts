import type { TestHost } from "./host.ts";

/** Gives a host with `ownMounts` files of its own in /etc, by their names. They are in `dir`, where the caller can change them. */
export async function ownEtcFiles(
  host: TestHost,
  { dir, files }: { dir: string; files: Record<string, string> },
): Promise<void> {
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(`${dir}/${name}`, text);
    await host.run("mount", "--bind", `${dir}/${name}`, `/etc/${name}`);
  }
}

/** Starts dnsmasq on all addresses, as Debian configures it. It resolves the names below `domain` to `address`, and no others. */
export function startDnsmasq(
  host: TestHost,
  { domain, address }: { domain: string; address: string },
): Deno.ChildProcess {
  const flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"];
  return host.spawn("dnsmasq", [...flags, `--address=/${domain}/${address}`], {
    stdin: "null",
    stderr: "null",
  });
}
