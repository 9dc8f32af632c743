import { BlockList, isIPv4 } from "node:net";
import { lastErrno, libc } from "../deno/c_library.ts";
import { sleep } from "../lib/async.ts";
import type { RunCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import { ipv4Bytes } from "../lib/ipv4.ts";
import { conntrack } from "./forwarding.ts";
import type { Chain, Table } from "./tables.ts";

/**
 * Packet mark of the TCP segments that {@linkcode resetConnections} sends. Conntrack must not track these
 * segments.
 */
export const PROBE_MARK = 0x0400_0000;

const UNTRACKED_PROBES: Chain = {
  name: "probes",
  hook: "type filter hook output priority raw",
  rules: [`meta mark ${PROBE_MARK} notrack`],
};
/** How long {@linkcode resetClients} waits for the servers' answers, in milliseconds. */
const ANSWER_MS = 300;
/** Flags of TCP. */
const SYN = 0x02, ACK = 0x10;

const AF_INET = 2, SOCK_RAW = 3, SOCK_CLOEXEC = 0o2000000, IPPROTO_RAW = 255, IPPROTO_TCP = 6;
const SOL_SOCKET = 1, SO_MARK = 36, MSG_DONTWAIT = 0x40;

/** The addresses and ports of one direction of a connection, as the sender sees them. */
interface Tuple {
  source: number[];
  destination: number[];
  sourcePort: number;
  destinationPort: number;
}

/**
 * Resets the TCP connections with addresses in `cidr`, the subnet of a machine that is gone. The resets go to
 * the surviving ends: containers, virtual machines and clients of published ports. Calls with the same
 * `table` must not overlap. Throws `failed`.
 *
 * A reset is accepted only with the right sequence number, and an end that is waiting for a response sends
 * nothing that would reveal it. So each end is sent an out-of-window acknowledgment in the name of its peer,
 * which it must answer (RFC 9293 §3.10.7.4). By then the conntrack entry is deleted, so our firewall rejects
 * that answer with a reset that has the right number.
 */
export async function resetConnections(
  cidr: string,
  { run, table }: { run: RunCommand; table: Table },
): Promise<void> {
  const clients = await conntrack(run, ["-D", "--orig-src", cidr]);
  const ends = establishedIn(clients).map(({ reply }) => reply);
  for (const server of await serversIn(run, cidr)) {
    const deleted = await conntrack(run, ["-D", "--reply-src", server]);
    for (const { original } of establishedIn(deleted)) ends.push(original);
  }
  if (ends.length === 0) return;
  await table.set([UNTRACKED_PROBES]);
  send(ends, ACK);
  await table.set([]);
}

/**
 * Resets the TCP connections that clients opened to the IPv4 `address` and that this machine forwarded to
 * workloads. Call it after the address has moved to another machine. Without a reset, a database would keep
 * the locks of an idle client. Does nothing for IPv6. Calls with the same `table` must not overlap. Throws
 * `failed`.
 *
 * Each client is sent a probe segment. Its answer goes to the machine that now has the address, which resets
 * the connection.
 *
 * Each server is sent a SYN, because the firewall of the server's node would drop an out-of-window segment.
 * The server answers with an acknowledgment (RFC 5961 §4.2), which this machine rejects with a reset.
 */
export async function resetClients(
  address: string,
  { run, table }: { run: RunCommand; table: Table },
): Promise<void> {
  if (!isIPv4(address)) return;
  const flows = ["-p", "tcp", "--orig-dst", address, "--dst-nat"];
  const connections = establishedIn(await conntrack(run, ["-L", ...flows]));
  if (connections.length === 0) return;
  const rules = [`meta l4proto tcp ct direction reply ct original ip daddr ${address} reject with tcp reset`];
  await table.set([UNTRACKED_PROBES, {
    name: "answers",
    hook: "type filter hook prerouting priority mangle - 2",
    rules,
  }]);
  try {
    send(connections.map(({ reply }) => reply), SYN);
    send(connections.map(({ original }) => original), ACK);
    await sleep(ANSWER_MS);
  } finally {
    await table.set([]);
  }
}

/**
 * Returns the addresses in `cidr` that are the server of a tracked connection. The whole conntrack table is
 * listed, because conntrack cannot filter by the network of the replying address.
 */
async function serversIn(run: RunCommand, cidr: string): Promise<string[]> {
  const [base, prefix] = cidr.split("/");
  const network = new BlockList();
  network.addSubnet(base, Number(prefix));
  const flows = (await conntrack(run, ["-L", "-f", "ipv4"])).matchAll(/ src=.* src=(\S+)/g);
  return [...new Set(flows.map(([, server]) => server))].filter((server) => network.check(server));
}

/** Parses the TCP connections in conntrack's output that are open in at least one direction. */
function establishedIn(listing: string): { original: Tuple; reply: Tuple }[] {
  return (listing.match(/^tcp .* (ESTABLISHED|FIN_WAIT|CLOSE_WAIT) .*$/gm) ?? []).map((line) => {
    const [original, reply] = line.matchAll(/src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)/g).map((match) => ({
      source: ipv4Bytes(match[1])!,
      destination: ipv4Bytes(match[2])!,
      sourcePort: Number(match[3]),
      destinationPort: Number(match[4]),
    }));
    return { original, reply };
  });
}

function send(ends: readonly Tuple[], flags: number): void {
  using stack = new DisposableStack();
  const { socket, setsockopt, sendto, close } = libc;
  const raw = socket(AF_INET, SOCK_RAW | SOCK_CLOEXEC, IPPROTO_RAW);
  if (raw < 0) throw cannot("reset connections", "failed", `a raw socket fails with error ${lastErrno()}`);
  stack.defer(() => close(raw));
  setsockopt(raw, SOL_SOCKET, SO_MARK, Uint32Array.of(PROBE_MARK), 4);
  for (const end of ends) {
    const address = new Uint8Array(16);
    address.set([AF_INET, 0, 0, 0, ...end.source]);
    // Provoke a response from this end of the connection with a TCP segment outside its receive window. A
    // window is at most 2^30 bytes wide, so at least one of these two sequence numbers is outside it. If both
    // segments are lost, the end's next regular packet is rejected instead.
    for (const sequence of [0, 2 ** 31]) {
      const packet = emptySegment(end, { sequence, flags });
      sendto(raw, packet, BigInt(packet.length), MSG_DONTWAIT, address, address.length);
    }
  }
}

/**
 * Returns an IPv4 packet with an empty TCP segment, addressed to the source address and port in `to`. The
 * kernel adds the packet's length and checksum.
 */
function emptySegment(
  to: Tuple,
  { sequence, flags }: { sequence: number; flags: number },
): Uint8Array<ArrayBuffer> {
  const [versionAndLength, timeToLive, tcpBytes, dataOffset] = [0x45, 64, 20, 0x5000];
  const packet = new Uint8Array(20 + tcpBytes);
  const view = new DataView(packet.buffer);
  packet[0] = versionAndLength;
  packet.set([timeToLive, IPPROTO_TCP], 8);
  packet.set([...to.destination, ...to.source], 12);
  view.setUint16(20, to.destinationPort);
  view.setUint16(22, to.sourcePort);
  view.setUint32(24, sequence);
  view.setUint16(32, dataOffset | flags);
  // The checksum covers protocol, length, both addresses and the segment (RFC 9293 §3.1).
  let sum = IPPROTO_TCP + tcpBytes;
  for (let at = 12; at < packet.length; at += 2) sum += view.getUint16(at);
  view.setUint16(36, 0xffff - sum % 0xffff);
  return packet;
}
