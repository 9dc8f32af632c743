import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { INTERFACE_PREFIX } from "../../../runtime/network/interface_names.ts";
import { MAX_LISTING_BYTES } from "../../../runtime/network/nft.ts";
import { ROUTE_PROTOCOL } from "../../../runtime/network/tunnel/routes.ts";
import type { HostRoute } from "./core/ranges.ts";

const TIMEOUT_MS = 30_000;
const DISCARDING = ["blackhole", "unreachable", "prohibit"];

/** A route, as `ip -json route` lists it. It omits the type `unicast` and the table `main`. */
interface ListedRoute {
  dst: string;
  type?: string;
  table?: string;
  dev?: string;
  gateway?: string;
  protocol?: string;
}

/**
 * Returns the IPv4 routes from all of the machine's routing tables, plus a route to each gateway. Omits
 * routes created by agents, and routes on `lo`. Throws `failed`.
 */
export async function hostRoutes(run: RunCommand = runCommand): Promise<HostRoute[]> {
  const args = ["-4", "-json", "route", "show", "table", "all"];
  const { code, stdout, stderr } = await run({
    program: "ip",
    args,
    timeoutMs: TIMEOUT_MS,
    maxOutputBytes: MAX_LISTING_BYTES,
  });
  if (code !== 0) throw cannot("list the machine's routes", "failed", stderr.trim());
  return (JSON.parse(stdout) as ListedRoute[]).flatMap(
    ({ dst, type, table, dev, gateway, protocol }): HostRoute[] => {
      if (dev === "lo" || dev?.startsWith(INTERFACE_PREFIX) || protocol === `${ROUTE_PROTOCOL}`) return [];
      if (type === "throw" || type === "broadcast") return [];
      const cidr = dst === "default" ? "0.0.0.0/0" : dst.includes("/") ? dst : `${dst}/32`;
      const kind = DISCARDING.includes(type!) ? "discarded" : protocol === "kernel" ? "attached" : "routed";
      return [
        { cidr, isInMainTable: table === undefined, kind },
        ...gateway === undefined
          ? []
          : [{ cidr: `${gateway}/32`, isInMainTable: false, kind: "attached" } as const],
      ];
    },
  );
}
