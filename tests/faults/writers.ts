// The clients of the databases, as a process in the network of a host beside the nodes. For each database and node, one client appends
// values through the node's proxy. The argument is `Targets` as JSON; each line of the output is an `Attempt`.
import { Agent, request } from "node:http";
import { setTimeout } from "node:timers/promises";
import type { Write } from "./history.ts";

/** The databases by their host names and ports, and the addresses of the nodes. */
export interface Targets {
  databases: readonly { host: string; port: number }[];
  nodes: readonly string[];
}

/** Result of a request to a database through a node, both by index: the confirmed write, or the reason of its failure. */
export interface Attempt {
  database: number;
  node: number;
  outcome: Write | string;
}

/** Mean pause of a client between its writes, milliseconds. */
const PAUSE_MS = 500;
/** Time after which a client gives a request up, milliseconds. */
const TIMEOUT_MS = 5_000;

const { databases, nodes }: Targets = JSON.parse(Deno.args[0]);
const agent = new Agent({ keepAlive: true });
/** The process of each database whose logs were received last. */
const known = databases.map(() => "");
let count = 0;

async function write(database: number, node: number): Promise<Write | string> {
  const [value, sentMs] = [++count, Date.now()];
  const { status, text } = await post(nodes[node], databases[database], `/${value}/${known[database]}`);
  if (status !== 200) return `${status} ${text.trim().slice(0, 200)}`;
  const [head, ...logs] = text.split("\n");
  const [process, uptime, length] = head.split(" ");
  const isNew = logs.length > 0 && known[database] !== process;
  if (isNew) known[database] = process;
  return {
    ...{ value, sentMs, receivedMs: Date.now() },
    ...{ process, uptimeMs: Math.round(Number(uptime) * 1_000), length: Number(length) },
    ...isNew && { logs: logs.map((log) => log.trim().split(/ +/).map((word) => Number(word) || 0)) },
  };
}

function post(address: string, { host, port }: Targets["databases"][number], path: string) {
  return new Promise<{ status?: number; text: string }>((resolve, reject) => {
    const options = { agent, method: "POST", host: address, port, path, headers: { host } };
    let isAnswered = false;
    const sent = request(options, (response) => {
      let text = "";
      response.on("data", (part) => text += part).on("error", reject);
      response.on("end", () => {
        isAnswered = true;
        resolve({ status: response.statusCode, text });
      });
    });
    sent.on("error", reject).end();
    void setTimeout(TIMEOUT_MS).then(() => {
      reject(new Error("timed out"));
      if (!isAnswered) sent.destroy();
    });
  });
}

async function keepWriting(database: number, node: number): Promise<never> {
  for (;;) {
    await setTimeout(2 * PAUSE_MS * Math.random());
    const attempt: Attempt = { database, node, outcome: await write(database, node).catch(String) };
    console.log(JSON.stringify(attempt));
  }
}

for (const database of databases.keys()) for (const node of nodes.keys()) void keepWriting(database, node);
