/**
 * Requests the application of `revisions.ts` through the proxy of a node until stdin ends: GET and POST requests over kept-alive
 * connections, and messages on a WebSocket, one at a time each. Prints a {@linkcode RevisionEvent} per line. The argument names the
 * client; ids of rows begin with it. This is a separate program, because it must run in a node's network.
 */
import { Agent, request } from "node:http";
import { once } from "node:events";
import { text } from "node:stream/consumers";
// @ts-types="@types/ws"
import { WebSocket } from "ws";

/** Kinds of traffic of a client. */
export type Traffic = "GET" | "POST" | "WebSocket";

/** An answer that differs from the previous one of its traffic, a failure, or the end of a traffic. */
export interface RevisionEvent {
  traffic: Traffic;
  /** Number of the request or message, from 1. */
  number: number;
  /** When the request was sent, in Unix time, milliseconds. */
  sentAtMs: number;
  revision?: string;
  failure?: string;
  /** Time until the failure, milliseconds. */
  tookMs?: number;
  isEnd?: true;
}

/** Pause between two requests, which leaves CPU time to the cluster, milliseconds. */
const PAUSE_MS = 20;
const TIMEOUT_MS = 20_000;
const HOST = "127.0.0.1:8080";

const [client] = Deno.args;
let isOver = false;

async function send(method: string, path: string, agent: Agent): Promise<string> {
  const call = request(`http://${HOST}${path}`, { method, agent, signal: AbortSignal.timeout(TIMEOUT_MS) });
  call.end();
  const [response] = await once(call, "response");
  const body = await text(response);
  if (response.statusCode >= 300) throw new Error(`${response.statusCode} ${body.slice(0, 200)}`);
  return body;
}

/** A WebSocket that connects again when its replica has ended. */
class Talk {
  #socket?: WebSocket;

  async say(): Promise<string> {
    for (;;) {
      const socket = this.#socket ??= await connect();
      const answer = await answerOf(socket);
      if (answer !== undefined) return answer;
      this.#socket = undefined; // the replica has ended
    }
  }

  close(): void {
    this.#socket?.terminate();
  }
}

async function connect(): Promise<WebSocket> {
  const socket = new WebSocket(`ws://${HOST}/`, { perMessageDeflate: false, handshakeTimeout: TIMEOUT_MS });
  await once(socket, "open");
  socket.on("error", () => {}); // "close" follows
  return socket;
}

/** Sends a message and returns the answer; undefined if the connection has ended. */
function answerOf(socket: WebSocket): Promise<string | undefined> {
  if (socket.readyState !== WebSocket.OPEN) return Promise.resolve(undefined);
  return new Promise((resolve) => {
    const timer = setTimeout(() => socket.terminate(), TIMEOUT_MS);
    const finish = (answer?: string) => {
      clearTimeout(timer);
      socket.removeAllListeners("message").removeAllListeners("close");
      resolve(answer);
    };
    socket.once("message", (data) => finish(String(data)));
    socket.once("close", () => finish());
    socket.send("x");
  });
}

async function repeat(traffic: Traffic, take: (number: number) => Promise<string>): Promise<void> {
  const print = (event: Omit<RevisionEvent, "traffic">) => console.log(JSON.stringify({ traffic, ...event }));
  let number = 0;
  for (let last = ""; !isOver;) {
    const sentAtMs = Date.now();
    number++;
    try {
      const revision = await take(number);
      if (revision !== last) print({ number, sentAtMs, revision });
      last = revision;
    } catch (error) {
      const failure = error instanceof Error ? error.message || error.name : String(error);
      print({ number, sentAtMs, failure, tookMs: Date.now() - sentAtMs });
    }
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
  print({ number, sentAtMs: Date.now(), isEnd: true });
}

const agent = new Agent({ keepAlive: true });
const talk = new Talk();
const traffic = Promise.all([
  repeat("GET", () => send("GET", "/", agent)),
  repeat("POST", (number) => send("POST", `/${client}-${number}`, agent)),
  repeat("WebSocket", () => talk.say()),
]);
for await (const _ of Deno.stdin.readable);
isOver = true;
await traffic;
talk.close();
agent.destroy();
