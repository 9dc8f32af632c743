import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { INTERFACE_PREFIX } from "../../../runtime/network/interface_names.ts";

const TIMEOUT_MS = 30_000;
/** Routes with a shorter prefix stand for the default route, such as `0.0.0.0/1` of a VPN. */
const MIN_PREFIX = 8;

/**
 * Returns the networks (IPv4 CIDR) that the machine's main routing table leads to, the largest first. Omits default routes and
 * those of agents. Throws `failed`.
 */
export async function hostRoutes(run: RunCommand = runCommand): Promise<string[]> {
  const args = ["-4", "-json", "route", "show", "type", "unicast"];
  const { code, stdout, stderr } = await run({ program: "ip", args, timeoutMs: TIMEOUT_MS });
  // The kernel creates the table with its first route.
  if (stderr.includes("FIB table does not exist")) return [];
  if (code !== 0) throw new RuntimeError("failed", `Cannot list the machine's routes: ${stderr.trim()}`);
  const routes: { dst: string; dev?: string }[] = JSON.parse(stdout);
  return routes
    .filter(({ dst, dev }) => dst !== "default" && !dev?.startsWith(INTERFACE_PREFIX))
    .map(({ dst }) => ({ address: dst.split("/")[0], prefix: Number(dst.split("/")[1] ?? 32) }))
    .filter(({ prefix }) => prefix >= MIN_PREFIX)
    .sort((a, b) => a.prefix - b.prefix)
    .map(({ address, prefix }) => `${address}/${prefix}`);
}
