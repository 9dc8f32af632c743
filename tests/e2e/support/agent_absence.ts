import assert from "node:assert/strict";
import { ProxyChild } from "../../../agent/proxy/process/child.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { until } from "../../support/until.ts";
import { ECHO_COMMAND, echoImage } from "./echo_workload.ts";
import type { LiveAgent } from "./live_agent.ts";
import { Load } from "./load.ts";

const IMAGE = "test/lasting:1";
/** Pause between the parts of the upload during a long absence, milliseconds. */
const PAUSE_MS = 10_000;
/** Looks up a name again and again, and notes each result. */
const LOOKUPS = /* sh */ `while :; do
  if nslookup -type=a -retry=1 lasting.internal. >/dev/null; then echo found; else echo failed; fi >>/tmp/lookups
  usleep 100000
done`;
const UPLOAD = "PUT /up HTTP/1.1\r\nHost: lasting\r\nTransfer-Encoding: chunked\r\n\r\n";
const WEBSOCKET = "GET / HTTP/1.1\r\nHost: lasting\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
  `Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${btoa("sixteen letters.")}\r\n\r\n`;
/** A text frame with "hello", whose mask is zero. */
const HELLO = "\x81\x85\0\0\0\0hello";

/**
 * Asserts that an upload, a WebSocket, requests and name lookups go on while the agent of a single node is killed, stays away for
 * `awayMs`, returns, and is replaced by one that starts a new proxy.
 */
export async function outlastAgent(agent: LiveAgent, { awayMs }: { awayMs: number }): Promise<void> {
  await agent.load(echoImage(), IMAGE);
  const id = await agent.spawn(
    ...["--image-ref", IMAGE, "--name", "lasting", "--network", "lab", "--ports", "8080:8080", "--mem", "64"],
    ...["--", "sh", "-c", `${LOOKUPS} & exec ${ECHO_COMMAND.join(" ")}`],
  );
  await until("the page comes", async () => (await agent.page(id)).startsWith("GET"));
  const file = `/proc/${agent.workloadPids(id)[0]}/root/tmp/lookups`;
  const lookups = () => Deno.readTextFile(file).then((text) => text.split("\n").slice(0, -1), () => []);
  const proxies = async () => (await ProxyChild.all(agent.stateDir)).map(({ pid }) => pid);
  await using upload = new Client(agent), socket = new Client(agent);
  await upload.send(UPLOAD);
  await socket.send(WEBSOCKET, /^HTTP\/1\.1 101 /);
  const goOn = async () => {
    const { length } = await lookups();
    await upload.send("5\r\nmore\n\r\n");
    await socket.send(HELLO, /hello/);
    await until("two more names are looked up", async () => (await lookups()).length >= length + 2);
    assert.match(await agent.page(id), /^GET/);
  };
  await goOn();
  const [first] = await proxies();

  await agent.end("SIGKILL");
  await goOn();
  for (let ms = 0; ms < awayMs; ms += PAUSE_MS) await sleep(PAUSE_MS).then(goOn);
  await using load = new Load([agent.host], "lasting");
  await agent.run();
  await goOn();
  assert.deepEqual(await proxies(), [first]);

  await agent.end("SIGTERM");
  // The next agent takes the proxy for that of another build.
  for (const proxy of await ProxyChild.all(agent.stateDir)) proxy.forgetKind();
  await agent.run();
  await goOn();
  assert.equal((await proxies()).length, 2);
  await upload.send("5\r\nlast\n\r\n0\r\n\r\n", /^HTTP\/1\.1 200 [^]*whole/);
  for (const client of [upload, socket]) await client[Symbol.asyncDispose]();
  await until("the old proxy has ended", async () => !(await proxies()).includes(first));
  await load.until(2);
  assert.deepEqual((await load.end()).failures, []);
  assert.deepEqual(new Set(await lookups()), new Set(["found"]));
}

/** A connection to the proxy from the node's network. */
class Client implements AsyncDisposable {
  readonly #process: Deno.ChildProcess;
  readonly #writer: WritableStreamDefaultWriter<Uint8Array>;
  readonly #reading: Promise<void>;
  #received = "";

  constructor({ host }: LiveAgent) {
    this.#process = host.spawn("busybox", ["nc", "127.0.0.1", "8080"], { stdin: "piped", stdout: "piped" });
    this.#writer = this.#process.stdin.getWriter();
    const write = (bytes: Uint8Array) => void (this.#received += String.fromCharCode(...bytes));
    this.#reading = this.#process.stdout.pipeTo(new WritableStream({ write }));
  }

  /** Sends a text in Latin-1, and waits for an answer. */
  async send(text: string, answer = /^/): Promise<void> {
    this.#received = "";
    await this.#writer.write(Uint8Array.from(text, (char) => char.charCodeAt(0)));
    await until(`the answer matches ${answer}`, () => answer.test(this.#received));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process[Symbol.asyncDispose]();
    await Promise.allSettled([this.#writer.close(), this.#reading]);
  }
}
