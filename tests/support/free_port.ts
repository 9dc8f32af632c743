/** Lowest port to return; many services have ports below. */
const LOWEST = 10_000;
const TABLES = ["tcp", "tcp6", "udp", "udp6"];

/** Variable with a directory in which tests that run at the same time note their ports. The runner sets it. */
export const PORT_CLAIMS = "HYPERCORE_PORT_CLAIMS";

const given = new Set<number>();

/**
 * Returns a port that is not in use by TCP or UDP on any address and was not returned before. It is below the
 * ephemeral range, so that no other connection or listener on port 0 gets it. The port is not bound for the
 * check, because a child process that starts at that moment could inherit the socket.
 */
export function freePort(): number {
  const used = usedPorts();
  const above = firstEphemeral();
  for (;;) {
    const port = LOWEST + Math.floor(Math.random() * (above - LOWEST));
    if (used.has(port) || given.has(port)) continue;
    given.add(port);
    if (claim(port)) return port;
  }
}

/** Returns false if another process of the run was given the port, which it may not have bound yet. */
function claim(port: number): boolean {
  const dir = Deno.env.get(PORT_CLAIMS);
  if (dir === undefined) return true;
  try {
    Deno.mkdirSync(`${dir}/${port}`);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.AlreadyExists) return false;
    throw error;
  }
}

function usedPorts(): Set<number> {
  const lines = TABLES.flatMap((table) =>
    Deno.readTextFileSync(`/proc/self/net/${table}`).split("\n").slice(1)
  );
  // A line "  0: 0100007F:1F90 …" starts with the local address and port in hexadecimal.
  return new Set(lines.map((line) => parseInt(line.trim().split(/\s+/)[1]?.split(":")[1], 16)));
}

function firstEphemeral(): number {
  return Number(Deno.readTextFileSync("/proc/sys/net/ipv4/ip_local_port_range").split("\t")[0]);
}
