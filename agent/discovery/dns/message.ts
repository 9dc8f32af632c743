// @ts-types="@types/dns-packet"
import { Buffer } from "node:buffer";
import dnsPacket from "dns-packet";
import { writeAll } from "../../proxy/io/conn.ts";

/** Search domain for names of workloads. This top-level domain is reserved for private use. */
export const SEARCH_DOMAIN = "internal";

/** TTL of workload addresses in responses, seconds. */
const TTL_S = 5;
/** Response code SERVFAIL (RFC 1035, section 4.1.1). */
const SERVER_FAILURE = 2;

/** A decoded DNS query. It has exactly one question. */
export interface DnsQuery {
  id: number;
  /** Queried name in lower case, without the trailing dot. */
  name: string;
  type: string;
  question: dnsPacket.Question;
  /** Whether the client requests recursion. */
  isRecursive: boolean;
}

/** Decodes a DNS query. Returns undefined for malformed messages, responses, and queries without exactly one question. */
export function parseQuery(bytes: Uint8Array): DnsQuery | undefined {
  let packet: dnsPacket.DecodedPacket;
  try {
    packet = dnsPacket.decode(Buffer.from(bytes));
  } catch {
    return undefined;
  }
  const { id = 0, questions = [], flags = 0 } = packet;
  const [question] = questions;
  if (packet.type !== "query" || questions.length !== 1) return undefined;
  return {
    id,
    name: question.name.toLowerCase().replace(/\.$/, ""),
    type: question.type,
    question,
    isRecursive: (flags & dnsPacket.RECURSION_DESIRED) !== 0,
  };
}

/** Encodes the response with the address of a workload. For query types other than A and ANY, the response has no answers. */
export function addressResponse(query: DnsQuery, address: string): Uint8Array {
  const { name } = query.question;
  const answers: dnsPacket.Answer[] = query.type === "A" || query.type === "ANY"
    ? [{ type: "A", name, ttl: TTL_S, data: address }]
    : [];
  return respond(query, dnsPacket.AUTHORITATIVE_ANSWER, answers);
}

/** Encodes a SERVFAIL response. */
export function failureResponse(query: DnsQuery): Uint8Array {
  return respond(query, SERVER_FAILURE, []);
}

/**
 * Returns the workload names to which a queried name can refer, in order of precedence. For example, `db.shop.internal` refers to
 * the workload `db.shop` or, in the private network "shop", to `db`.
 */
export function workloadNames(queried: string): { name: string; network?: string }[] {
  const labels = queried.split(".");
  if (labels.length > 1 && labels.at(-1) === SEARCH_DOMAIN) labels.pop();
  const [name, network] = labels;
  const whole = { name: labels.join(".") };
  return labels.length === 2 ? [whole, { name, network }] : [whole];
}

function respond(query: DnsQuery, flags: number, answers: dnsPacket.Answer[]): Uint8Array {
  const echoed = query.isRecursive ? dnsPacket.RECURSION_DESIRED : 0;
  return dnsPacket.encode({
    type: "response",
    id: query.id,
    flags: flags | echoed | dnsPacket.RECURSION_AVAILABLE,
    questions: [query.question],
    answers,
  });
}

/** Reads a length-prefixed DNS message from a stream (RFC 1035, section 4.2.2). Returns undefined at the end of the stream. */
export async function readMessage(
  source: Pick<Deno.Conn, "read">,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const length = await readExactly(source, 2);
  return length && await readExactly(source, length[0] << 8 | length[1]);
}

/** Writes a length-prefixed DNS message to a stream. */
export async function writeMessage(target: Pick<Deno.Conn, "write">, message: Uint8Array): Promise<void> {
  const framed = new Uint8Array(message.length + 2);
  framed.set([message.length >> 8, message.length & 255]);
  framed.set(message, 2);
  await writeAll(target, framed);
}

async function readExactly(
  source: Pick<Deno.Conn, "read">,
  length: number,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const bytes = new Uint8Array(length);
  for (let at = 0; at < length;) {
    const count = await source.read(bytes.subarray(at));
    if (count === null) return undefined;
    at += count;
  }
  return bytes;
}
