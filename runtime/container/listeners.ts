/** Finds out whether a container listens on a socket that other containers or machines can reach. */

import { CRUN_RUNTIME, DEFAULT_RUNTIME } from "../catalog/plans.ts";
import type { ContainerEngine, ContainerInfo } from "../engine.ts";
import { readIfThere } from "../kernel/kernel_files.ts";
import { pidsIn } from "./runtime_processes.ts";

/** The kernel's tables of sockets in /proc/PID/net. */
const TABLES = ["tcp", "tcp6", "udp", "udp6"];
/** States in these tables: of a listening TCP socket, and of a UDP socket that is not connected. */
const [LISTENING, UNCONNECTED] = ["0A", "07"];
/** First port that Linux gives to clients by default. An unconnected UDP socket there is waiting for a reply. */
const FIRST_EPHEMERAL_PORT = 32_768;
/** Matches 127.0.0.0/8, also mapped to IPv6, and ::1, as the tables of a little-endian machine show them. */
const LOOPBACK = /^(0{16}FFFF0000)?[0-9A-F]{6}7F$|^0{24}01000000$/;
/** Maximum length of the tables that are read from a sandboxed container, in characters. */
const MAX_TABLES_LENGTH = 1_048_576;

/** Implements `ContainerEngine.isListening`. `namespace` is the containerd namespace. */
export async function isListening(
  container: ContainerInfo,
  { engine, namespace, signal }: {
    engine: Pick<ContainerEngine, "exec">;
    namespace: string;
    signal: AbortSignal;
  },
): Promise<boolean> {
  const { id, pid, runtime, address, exposedPort } = container;
  if (![DEFAULT_RUNTIME, CRUN_RUNTIME].includes(runtime)) {
    const tables = await readInside(id, { engine, signal }).catch(() => ""); // the image may have no `cat`
    return tables === "" ? exposedPort !== undefined : listeningInodes(tables).length > 0;
  }
  const tables = await Promise.all(TABLES.map((table) => readIfThere(`/proc/${pid}/net/${table}`)));
  const inodes = listeningInodes(tables.join(""));
  if (address || inodes.length === 0) return inodes.length > 0;
  // The network belongs to the host or to another container, and so may the sockets.
  const sockets = new Set(inodes.map((inode) => `socket:[${inode}]`));
  for (const each of await pidsIn(`${namespace}/${id}`) ?? []) {
    if (await hasOpen(each, sockets).catch(() => false)) return true; // the process may have exited
  }
  return false;
}

/** Returns the inode numbers of the sockets in the kernel's tables that listen on more than loopback. */
export function listeningInodes(tables: string): string[] {
  return tables.split("\n").flatMap((line) => {
    const [, local = "", , state, , , , , , inode] = line.trim().split(/\s+/);
    const [address, port] = local.split(":");
    const listens = state === LISTENING ||
      (state === UNCONNECTED && parseInt(port, 16) < FIRST_EPHEMERAL_PORT);
    return listens && !LOOPBACK.test(address) ? inode : [];
  });
}

/** Returns the tables of a container that has a kernel of its own, such as a microVM. */
async function readInside(
  id: string,
  { engine, signal }: { engine: Pick<ContainerEngine, "exec">; signal: AbortSignal },
): Promise<string> {
  const args = ["cat", ...TABLES.map((table) => `/proc/net/${table}`)];
  await using session = await engine.exec(id, { args, endsGroup: true, signal });
  const decoder = new TextDecoder();
  let text = "";
  for await (const { data } of session.output) {
    text += decoder.decode(data, { stream: true });
    if (text.length > MAX_TABLES_LENGTH) break;
  }
  return text;
}

async function hasOpen(pid: number, files: ReadonlySet<string>): Promise<boolean> {
  for await (const { name } of Deno.readDir(`/proc/${pid}/fd`)) {
    if (files.has(await Deno.readLink(`/proc/${pid}/fd/${name}`).catch(() => ""))) return true; // it may have been closed
  }
  return false;
}
