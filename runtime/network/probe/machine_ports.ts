/** Reads which ports of this machine are open, and who has connected to them. Only IPv4 is considered. */

import { type RunCommand, runCommand, stdoutOf } from "../../lib/command.ts";
import { isLoopback } from "../../lib/hosts.ts";
import { PROXY_USER } from "../../lib/processes.ts";
import { conntrack } from "../forwarding.ts";
import { INTERFACE_PREFIX } from "../interface_names.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";
import { type ListeningSocket, parseSocket } from "./listening_sockets.ts";

const TIMEOUT_MS = 30_000;
/** Matches a line of `conntrack -L`. Captures the protocol, and the source, destination and port of the first packet. */
const FLOW = /^(tcp|udp) .*?src=(\S+) dst=(\S+) sport=\d+ dport=(\d+) /;

/** An IPv4 address of this machine. `cidr` is the address with its prefix length. */
export interface MachineAddress {
  /** Name of the interface. */
  name: string;
  address: string;
  cidr: string;
}

/**
 * A connection to this machine that the kernel tracks. It is open, or has closed within about two minutes.
 */
export interface Flow {
  protocol: string;
  source: string;
  destination: string;
  port: number;
}

/**
 * The addresses and ports of this machine to which containers can connect. Loopback and the interfaces of
 * workloads are left out.
 */
export interface MachinePorts {
  /**
   * The machine's addresses. Includes interfaces without a carrier, such as an unused `docker0`, whose
   * addresses still answer.
   */
  addresses: MachineAddress[];
  /**
   * The listening sockets on the machine's addresses, except for the sockets of the node's proxy. Only root
   * sees the program names of other users.
   */
  listeners: ListeningSocket[];
  /**
   * The connections to this machine's addresses that conntrack lists, without duplicates. Includes only those
   * from the client addresses that were asked for. Empty unless this process runs as root.
   */
  flows: Flow[];
}

/**
 * Reads the machine's addresses, listening sockets and incoming connections. `sources` are the IPv4 addresses
 * of the clients whose connections matter. Throws `failed`, or `precondition` without iproute2.
 */
export async function readMachinePorts(
  sources: ReadonlySet<string>,
  run: RunCommand = runCommand,
): Promise<MachinePorts> {
  const listing = await output(run, "ip", "-4", "-o", "address");
  const addresses = Array.from(
    listing.matchAll(/^\d+: (\S+) +inet ([\d.]+)(?: peer [\d.]+)?(\/\d+)/gm),
    ([, name, address, prefix]) => ({ name, address, cidr: address + prefix }),
  ).filter(({ name, address }) => !isLoopback(address) && !name.startsWith(INTERFACE_PREFIX));
  const own = new Set(addresses.map(({ address }) => address));
  const listeners = (await output(run, "ss", "-Hlntuep")).split("\n")
    .filter((line) => !line.includes(` uid:${PROXY_USER} `) && !line.includes(" v6only:1"))
    .flatMap(parseSocket).filter(({ address }) => address === undefined || own.has(address));
  const flows = new Map<string, Flow>();
  const onFlow = (line: string) => {
    const [, protocol, source, destination, port] = FLOW.exec(line) ?? [];
    if (!sources.has(source) || !own.has(destination) || line.includes("[UNREPLIED]")) return;
    flows.set(`${protocol} ${source} ${destination} ${port}`, {
      protocol,
      source,
      destination,
      port: Number(port),
    });
  };
  if (sources.size > 0) await conntrack(run, ["-L", "-f", "ipv4"], { onFlow });
  return { addresses, listeners, flows: [...flows.values()] };
}

async function output(run: RunCommand, program: string, ...args: string[]): Promise<string> {
  const result = await run({
    program,
    args,
    timeoutMs: TIMEOUT_MS,
    maxOutputBytes: MAX_LISTING_BYTES,
  });
  return stdoutOf(result, { action: "read this machine's ports", program });
}
