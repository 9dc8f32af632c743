/** Sets a kernel parameter (sysctl) in the caller's network namespace. Returns whether its value has changed. */
export type WriteSysctl = (name: string, value: string) => Promise<boolean>;

/**
 * Writes `/proc/sys/net/<name>`. Skips settings that the kernel does not have, such as those of IPv6. Reads synchronously, because
 * a read from /proc never blocks, and the detour through another thread takes five times the CPU time.
 */
export const writeSysctl: WriteSysctl = async (name, value) => {
  const path = `/proc/sys/net/${name}`;
  try {
    if (Deno.readTextFileSync(path).trim() === value) return false;
    await Deno.writeTextFile(path, value);
    return true;
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
    return false;
  }
};

/**
 * Returns the kernel parameters for the host's end of a container's interface. They enable forwarding, disable IPv6 and ICMP
 * redirects, and reject spoofed source addresses.
 */
export function vethSettings(hostInterface: string): [name: string, value: string][] {
  return [
    [`ipv6/conf/${hostInterface}/disable_ipv6`, "1"],
    [`ipv6/conf/${hostInterface}/accept_ra`, "0"],
    [`ipv4/conf/${hostInterface}/forwarding`, "1"],
    [`ipv4/conf/${hostInterface}/rp_filter`, "1"],
    [`ipv4/conf/${hostInterface}/accept_redirects`, "0"],
    [`ipv4/conf/${hostInterface}/send_redirects`, "0"],
  ];
}
