/** Finds out which users of this machine listen on a TCP port, from the kernel's tables of sockets. */

/** The server's end of a TCP connection. `hostname` is an IP address. */
export interface ServerAddress {
  hostname: string;
  port: number;
}

const TABLES = ["/proc/net/tcp", "/proc/net/tcp6"];
/** Indexes of the columns in these tables. */
const COLUMNS = { local: 1, state: 3, uid: 7 };
const LISTENING = "0A";

/**
 * Returns the user ids of the sockets that can accept a connection to an address of this machine. Returns
 * undefined if the system has no tables of sockets.
 */
export function portOwners({ hostname, port }: ServerAddress): number[] | undefined {
  const tables = TABLES.map(readListeners).filter((table) => table !== undefined);
  if (tables.length === 0) return undefined;
  const wanted = canonical(hostname);
  const accepting = [wanted, canonical("::"), ...wanted.startsWith("[::ffff:") ? [canonical("0.0.0.0")] : []];
  return tables.flat().flatMap((columns) => {
    const [address, hexPort] = columns[COLUMNS.local].split(":");
    const isMatch = parseInt(hexPort, 16) === port && accepting.includes(canonical(decodeAddress(address)));
    return isMatch ? [Number(columns[COLUMNS.uid])] : [];
  });
}

/**
 * Returns the rows of a table's listening sockets, or undefined if there is no such table. These rows come
 * first, so the connections of a busy node are not read.
 */
function readListeners(path: string): string[][] | undefined {
  try {
    using file = Deno.openSync(path);
    const buffer = new Uint8Array(4_096);
    const rows: string[][] = [];
    let unfinished = "";
    for (let count = file.readSync(buffer); count !== null; count = file.readSync(buffer)) {
      const lines = (unfinished + String.fromCharCode(...buffer.subarray(0, count))).split("\n");
      unfinished = lines.pop()!;
      for (const columns of lines.map((line) => line.trim().split(/\s+/))) {
        if (columns[0] === "sl") continue;
        if (columns[COLUMNS.state] !== LISTENING) return rows;
        rows.push(columns);
      }
    }
    return rows;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

/** Decodes an address of a table, which consists of 32-bit words, little-endian on all supported CPUs. */
function decodeAddress(hex: string): string {
  const bytes = hex.match(/.{8}/g)!.flatMap((word) => word.match(/../g)!.reverse());
  return bytes.length === 4
    ? bytes.map((byte) => parseInt(byte, 16)).join(".")
    : bytes.join("").match(/.{4}/g)!.join(":");
}

/** Returns one spelling for each address. An IPv4 address becomes the IPv6 address that it is mapped to. */
function canonical(address: string): string {
  return new URL(`http://[${address.includes(":") ? address : `::ffff:${address}`}]`).hostname;
}
