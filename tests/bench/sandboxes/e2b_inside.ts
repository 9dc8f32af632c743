/** Times calls of E2B's SDK, from the network of a node. */

import { once } from "node:events";
import { Agent, get } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as delay } from "node:timers/promises";
import { Sandbox } from "e2b";
import { rssMiB } from "../../e2e/support/residue.ts";
import { expect, type Steps, Turns } from "./turns.ts";

export interface Task {
  /** Number of turns of the first result. The longer steps get fewer. */
  count: number;
  mebibytes: number;
  files: number;
  agentPid: number;
  /** Host name of an ordinary workload with the same web server as the preview's. */
  plainHost: string;
}

const API = "http://127.0.0.1:8001";
/** Pause after a side's turn, in which the node completes a removal and a refill, in milliseconds. */
const PAUSE_MS = 600;
/** How long the readers stall, in milliseconds. */
const STALL_MS = 5_000;
const REQUESTS = 300;
const NO_DEADLINE = { timeoutMs: 0, requestTimeoutMs: 0 };

const [dataDir, _namespace, json] = Deno.args;
const { count, mebibytes, files, agentPid, plainHost }: Task = JSON.parse(json);
const apiKey = Deno.readTextFileSync(`${dataDir}/token`).trim();
const create = () => Sandbox.create({ apiKey, apiUrl: API, sandboxUrl: API, timeoutMs: 3_600_000 });
const turns = new Turns({ count, pauseMs: PAUSE_MS });

await turns.take({ sdk: firstResult, v1: firstResultOfV1 });
const sandbox = await create();
// This comes before the transfers, whose garbage could hide a growth.
const memory = await stall();
await requestPages();
await turns.take(
  { tenth: () => streams(mebibytes / 10), whole: () => streams(mebibytes) },
  Math.ceil(count / 4),
);
// The first tenth warms up.
await smallFiles(files / 10, "first");
for (const side of ["tenth", "whole", "tenth"]) await smallFiles(side === "whole" ? files : files / 10, side);
await sandbox.kill();
console.log(JSON.stringify({ ...turns.times, ...memory }));
Deno.exit(0); // the SDK keeps its connections open

function firstResult(): Steps {
  let sandbox: Sandbox;
  return {
    result: async () => expect((await (sandbox = await create()).commands.run("echo hi")).stdout === "hi\n"),
    kill: () => sandbox.kill(),
  };
}

function firstResultOfV1(): Steps {
  const call = async (method: string, path: string, body?: object) => {
    const headers = { "authorization": `Bearer ${apiKey}`, "content-type": "application/json" };
    const response = await fetch(`${API}/v1/vms${path}`, { method, headers, body: JSON.stringify(body) });
    expect(response.ok);
    return JSON.parse(await response.text() || "{}");
  };
  let id = "";
  return {
    async result() {
      ({ id } = await call("POST", "", { restore_pool: "base" }));
      const { stdout } = await call("POST", `/${id}/exec`, { argv: ["/bin/bash", "-l", "-c", "echo hi"] });
      expect(stdout === btoa("hi\n"));
    },
    kill: () => call("DELETE", `/${id}`),
  };
}

function streams(mebibytes: number): Steps {
  const data = new Uint8Array(Math.round(mebibytes * 2 ** 20)).fill(120);
  const { commands, files } = sandbox;
  return {
    write: () => files.write("/tmp/large", data.buffer, NO_DEADLINE),
    read: async () =>
      expect((await files.read("/tmp/large", { format: "bytes", ...NO_DEADLINE })).length === data.length),
    output: async () =>
      expect((await commands.run("cat /tmp/large", NO_DEADLINE)).stdout.length === data.length),
  };
}

async function smallFiles(count: number, side: string): Promise<void> {
  const dir = `/tmp/${crypto.randomUUID()}`;
  const entries = Array.from({ length: count }, (_, at) => ({ path: `${dir}/${at}`, data: "x".repeat(100) }));
  await turns.time(`${side} writeFiles`, () => sandbox.files.write(entries, NO_DEADLINE));
  await turns.time(
    `${side} list`,
    async () => expect((await sandbox.files.list(dir, NO_DEADLINE)).length === entries.length),
  );
}

/** Requests a page from the preview and from the ordinary workload, in turns, over one connection to each. */
async function requestPages(): Promise<void> {
  await sandbox.commands.run("httpd -p 8080 -h /www </dev/null >/dev/null 2>&1");
  const agent = new Agent({ keepAlive: true });
  const hosts = { preview: sandbox.getHost(8080), route: plainHost };
  for (let done = 0; done < REQUESTS; done++) {
    for (const [side, host] of Object.entries(hosts)) {
      await turns.time(`${side} get`, async () => {
        const request = get({ agent, host: "127.0.0.1", headers: { host } });
        const [response] = await once(request, "response");
        expect((await text(response)).startsWith("Hello"));
      });
    }
  }
}

/** Returns the agent's resident memory before and while a client reads neither endless output nor a huge file. */
async function stall(): Promise<Record<"unstalled" | "stalled", number[]>> {
  const { commands, files } = sandbox;
  await commands.run("truncate -s 900M /tmp/huge");
  const beforeMiB = rssMiB(agentPid);
  const onStdout = () => new Promise<void>(() => {});
  const { pid } = await commands.run("exec yes", { background: true, onStdout, ...NO_DEADLINE });
  const file = await files.read("/tmp/huge", { format: "stream", ...NO_DEADLINE });
  const written = async () => (await commands.run(`grep wchar /proc/${pid}/io`)).stdout;
  await delay(STALL_MS / 2);
  const halfway = await written();
  await delay(STALL_MS / 2);
  const stalledMiB = rssMiB(agentPid);
  expect(await written() === halfway);
  await Promise.all([commands.kill(pid), file.cancel()]);
  return { unstalled: [beforeMiB], stalled: [stalledMiB] };
}
