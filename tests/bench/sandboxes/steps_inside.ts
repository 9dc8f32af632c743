/** Times calls of Hypercore and of Docker, from the network of a node. Each call has a new connection. */

import { setTimeout as delay } from "node:timers/promises";
import { writeTar } from "../../support/tar.ts";
import { expect, type Steps, Turns } from "./turns.ts";

export interface Task {
  name: "steps" | "file" | "crowd";
  /** Number of turns, or of simultaneous claims. */
  count: number;
  image: string;
  dockerSocket: string;
}

/** Pause after a side's turn, in which its node completes the removal and the refill, in milliseconds. */
const PAUSE_MS = 1_000;
/** Time after a claim at which its refill has begun, in milliseconds. See REFILL_DELAY_MS in agent/sandboxes/pools/mod.ts. */
const REFILLING_MS = 110;
/** Time after a claim at which its node is idle again, in milliseconds. */
const SETTLING_MS = 40;
const ECHO = ["echo", "hi"];
const SMALL = new Uint8Array(4_096).fill(120);

const [dataDir, _namespace, json] = Deno.args;
const { name, count, image, dockerSocket }: Task = JSON.parse(json);
const token = Deno.readTextFileSync(`${dataDir}/token`).trim();
const ours = caller("http://127.0.0.1:8001", Deno.createHttpClient({ poolMaxIdlePerHost: 0 }));
const docker = caller(
  "http://docker",
  Deno.createHttpClient({ poolMaxIdlePerHost: 0, proxy: { transport: "unix", path: dockerSocket } }),
);
const turns = new Turns({ count, pauseMs: PAUSE_MS });

switch (name) {
  case "steps":
    await turns.take({
      near: () => sandbox("near"),
      control: () => ({ health: () => ours("GET /healthz") }),
      settled: () => settled(sandbox("near")),
      docker: container,
      far: () => sandbox("far"),
      refilling: () => duringRefill("near"),
    });
    break;
  case "file": {
    const data = new Uint8Array(100 << 20).map((_, at) => at % 251);
    const { id } = await ours("POST /v1/vms", { restore_pool: "large" }).then(parse);
    const request = { image_ref: image, args: ["sleep", "inf"], cores: 1, memory: 64, disk_bytes: 1 << 30 };
    await ours("POST /spawn", { ...request, name: "plain" });
    await turns.take({
      large: () => transfers(`/v1/vms/${id}/files?path=/tmp/f`, data),
      files: () => transfers(`/files?id=plain&path=/tmp/f`, data),
    });
    break;
  }
  case "crowd": {
    const containers = Array.from({ length: count }, container);
    const sandboxes = Array.from({ length: count }, () => sandbox("many"));
    await turns.time("docker crowd", () => Promise.all(containers.map((each) => each.create())));
    for (const each of containers) await each.delete();
    await delay(PAUSE_MS);
    await turns.time("many create", () => Promise.all(sandboxes.map((each) => each.create())));
  }
}
console.log(JSON.stringify(turns.times));

function sandbox(pool: string): Steps {
  let vm = "";
  const file = () => transfers(`${vm}/files?path=/tmp/f`, SMALL);
  return {
    create: async () => vm = `/v1/vms/${(await ours("POST /v1/vms", { restore_pool: pool }).then(parse)).id}`,
    exec: async () =>
      expect((await ours(`POST ${vm}/exec`, { argv: ECHO }).then(parse)).stdout === btoa("hi\n")),
    write: () => file().write(),
    read: () => file().read(),
    delete: () => ours(`DELETE ${vm}`),
  };
}

/** Returns a command that begins once the node has published the claim and signed its proof, but before the refill. */
function settled(steps: Steps): Steps {
  return {
    before: () => steps.create().then(() => delay(SETTLING_MS)),
    exec: steps.exec,
    after: steps.delete,
  };
}

/** Returns the steps of a sandbox whose node is replacing the member that another client has claimed. */
function duringRefill(pool: string): Steps {
  const other = sandbox(pool);
  return {
    before: () => other.create().then(() => delay(REFILLING_MS)),
    ...sandbox(pool),
    // The node has twice the usual work to complete.
    after: () => other.delete().then(() => delay(PAUSE_MS)),
  };
}

function transfers(path: string, data: Uint8Array<ArrayBuffer>): Steps {
  return {
    write: () => ours(`PUT ${path}`, data),
    read: async () => expect((await ours(`GET ${path}`)).length === data.length),
  };
}

function container(): Steps {
  const id = crypto.randomUUID(), path = `/containers/${id}`;
  const archive = writeTar({ f: { content: new TextDecoder().decode(SMALL) } });
  return {
    async create() {
      const config = { Image: image, Cmd: ["sleep", "inf"], HostConfig: { Memory: 64 << 20 } };
      await docker(`POST /containers/create?name=${id}`, config);
      await docker(`POST ${path}/start`);
    },
    async exec() {
      const { Id } = await docker(`POST ${path}/exec`, { Cmd: ECHO, AttachStdout: true }).then(parse);
      expect(new TextDecoder().decode(await docker(`POST /exec/${Id}/start`, {})).endsWith("hi\n"));
    },
    write: () => docker(`PUT ${path}/archive?path=/tmp`, archive),
    read: async () => expect((await docker(`GET ${path}/archive?path=/tmp/f`)).length > SMALL.length),
    delete: () => docker(`DELETE ${path}?force=1`),
  };
}

/** Returns a function that sends a request such as `GET /path`, and returns the body. It throws for an error's status. */
function caller(
  origin: string,
  client: Deno.HttpClient,
): (line: string, body?: object) => Promise<Uint8Array> {
  return async (line, body) => {
    const [method, path] = line.split(" ");
    const isRaw = body instanceof Uint8Array;
    const response = await fetch(origin + path, {
      method,
      client,
      headers: {
        "authorization": `Bearer ${token}`,
        "accept-encoding": "identity",
        "content-type": isRaw ? "application/octet-stream" : "application/json",
      },
      body: isRaw ? body as Uint8Array<ArrayBuffer> : JSON.stringify(body),
    });
    if (!response.ok) throw new Error(`Cannot call "${line}": ${response.status} ${await response.text()}`);
    return await response.bytes();
  };
}

function parse(body: Uint8Array): Record<string, string> {
  return JSON.parse(new TextDecoder().decode(body));
}
