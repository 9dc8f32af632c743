/**
 * Visitors of `https://shop` at the address in the first argument. They keep their connections, repeat nothing, and do
 * not wait for each other. Prints a {@linkcode Visit} per line, and ends after its standard input has.
 *
 * @module
 */
import { once } from "node:events";
import { Agent, request } from "node:https";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import http2 from "../../../runtime/deno/http2.ts";

/** A request and its outcome. Times are milliseconds since the epoch. */
export interface Visit {
  /** The query of its URL. */
  id: string;
  method: "GET" | "POST";
  protocol: "http/1.1" | "h2";
  bodyBytes: number;
  sentMs: number;
  endedMs?: number;
  /** Absent if no response has begun. */
  status?: number;
  /** Absent if the application has confirmed the id and the size of the body. */
  failure?: string;
}

const [address] = Deno.args, HOST = "shop", PORT = 443;
const TLS = { servername: HOST, rejectUnauthorized: false };
/** Interval of the requests, milliseconds. */
const EVERY_MS = 100;
/** A page, a form and an upload. */
const BODY_BYTES = [0, 100, 200_000];

const agent = new Agent({ keepAlive: true, ...TLS });
let session: ReturnType<typeof http2.connect> | undefined;

type Reply = { status: number; body: Readable };

async function sendHttp1({ id, method, bodyBytes }: Visit): Promise<Reply> {
  const headers = { host: HOST, "content-length": bodyBytes };
  const sent = request({ host: address, port: PORT, path: `/cgi-bin/order?${id}`, method, headers, agent });
  // A later error ends the body.
  const [body] = await once(sent.on("error", () => {}).end(new Uint8Array(bodyBytes)), "response");
  return { status: body.statusCode, body };
}

function sendHttp2({ id, method, bodyBytes }: Visit): Promise<Reply> {
  if (session === undefined || session.closed || session.destroyed) {
    session = http2.connect(`https://${address}:${PORT}`, TLS).on("error", () => {}); // its streams fail too
  }
  const body = session.request({
    ":authority": HOST,
    ":method": method,
    ":path": `/cgi-bin/order?${id}`,
    "content-length": bodyBytes,
  });
  if (method === "POST") body.end(new Uint8Array(bodyBytes));
  return new Promise((resolve, reject) => {
    body.on("response", (head) => resolve({ status: head[":status"]!, body }));
    body.on("error", reject).on("close", () => reject(new Error("the stream has closed")));
  });
}

async function visit(number: number): Promise<void> {
  const bodyBytes = BODY_BYTES[number % BODY_BYTES.length];
  const each: Visit = {
    id: crypto.randomUUID(),
    method: bodyBytes === 0 ? "GET" : "POST",
    protocol: number % 2 === 0 ? "http/1.1" : "h2",
    bodyBytes,
    sentMs: Date.now(),
  };
  try {
    const { status, body } = await (each.protocol === "h2" ? sendHttp2 : sendHttp1)(each);
    each.status = status;
    const page = await text(body);
    if (page !== `${each.id} ${bodyBytes}\n`) each.failure = page;
  } catch (error) {
    each.failure = String(error);
  }
  console.log(JSON.stringify({ ...each, endedMs: Date.now() }));
}

const visits: Promise<void>[] = [], timer = setInterval(() => visits.push(visit(visits.length)), EVERY_MS);
await Deno.stdin.read(new Uint8Array(1));
clearInterval(timer);
await Promise.all(visits);
Deno.exit();
