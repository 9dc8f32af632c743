// @ts-types="@types/dns-packet"
import { Buffer } from "node:buffer";
import { isIPv4 } from "node:net";
import dnsPacket from "dns-packet";
import { uint16At } from "../../../runtime/lib/elements.ts";
import { readExactly, writeAll } from "../../../runtime/lib/streams.ts";

/** Search domain for names of workloads. This top-level domain is reserved for private use. */
export const SEARCH_DOMAIN = "internal";

/** TTL of workload addresses in responses, seconds. */
const TTL_S = 5;
/** Response code SERVFAIL (RFC 1035, section 4.1.1). */
const SERVER_FAILURE = 2;
/** Response code NXDOMAIN. */
const NAME_ERROR = 3;
/**
 * Maximum size of a DNS response, in bytes: over plain UDP, over UDP with EDNS (RFC 6891) without
 * fragmentation, and over TCP.
 */
const RESPONSE_BYTES = { udp: 512, edns: 1_232, tcp: 65_535 };
/**
 * Maximum number of entries in each section of a DNS query. A query with more entries is dropped before it is
 * decoded.
 */
export const MAX_QUERY_RECORDS = 16;
/** A compressed name that refers to the name in the question (RFC 1035, section 4.1.4). */
const QUESTION_POINTER = Uint8Array.of(0xc0, 12);
/** The OPT record with which a response acknowledges EDNS. */
const EDNS_RECORD = Uint8Array.of(
  0,
  0,
  41,
  RESPONSE_BYTES.edns >> 8,
  RESPONSE_BYTES.edns & 255,
  0,
  0,
  0,
  0,
  0,
  0,
);
/** Matches domain names that are valid in a DNS record. */
const DOMAIN_NAME = /^(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*$/;

/** The DNS records of a name: IPv4 addresses, IPv6 addresses, or host names for a reverse lookup. */
export interface NameRecords {
  type: "A" | "AAAA" | "PTR";
  data: readonly string[];
}

/** A decoded DNS query. It has exactly one question. */
export interface DnsQuery {
  id: number;
  /** Queried name in lower case, without the trailing dot. */
  name: string;
  type: string;
  question: dnsPacket.Question;
  /** Whether the client requests recursion. */
  isRecursive: boolean;
  /** Size of the largest datagram that the client accepts, bytes; undefined without EDNS. */
  ednsBytes?: number;
}

/** Decodes a DNS query. Returns undefined for malformed messages, responses, and queries without exactly one question. */
export function parseQuery(bytes: Uint8Array): DnsQuery | undefined {
  if ([4, 6, 8, 10].some((at) => at + 2 > bytes.length || uint16At(bytes, at) > MAX_QUERY_RECORDS)) {
    return undefined;
  }
  let packet: dnsPacket.DecodedPacket;
  try {
    packet = dnsPacket.decode(Buffer.from(bytes));
  } catch {
    return undefined;
  }
  const { id = 0, questions = [], flags = 0 } = packet;
  const [question] = questions;
  if (packet.type !== "query" || question === undefined || questions.length > 1) return undefined;
  return {
    id,
    name: question.name.toLowerCase().replace(/\.$/, ""),
    type: question.type,
    question,
    isRecursive: (flags & dnsPacket.RECURSION_DESIRED) !== 0,
    ednsBytes: packet.additionals?.find((record) => record.type === "OPT")?.udpPayloadSize,
  };
}

/**
 * Encodes a response with the records of a name. The response is empty if the query asks for another record
 * type. If the records do not fit, the response is marked as truncated but still has the first records, for
 * clients that do not retry over TCP.
 */
export function recordsResponse(
  query: DnsQuery,
  { type, data, isTcp }: NameRecords & { isTcp: boolean },
): Uint8Array {
  const { udp, edns, tcp } = RESPONSE_BYTES;
  const wanted = query.type === type || query.type === "ANY" ? data : [];
  const answers = wanted.filter((each) => type === "AAAA" || DOMAIN_NAME.test(each)).map((each) =>
    encodeAnswer(type, each)
  );
  const whole = respond(query, dnsPacket.AUTHORITATIVE_ANSWER, answers);
  let excess = whole.length - (isTcp ? tcp : Math.max(udp, Math.min(query.ednsBytes ?? 0, edns)));
  if (excess <= 0) return whole;
  while (excess > 0 && answers.length > 0) excess -= answers.pop()!.length;
  return respond(query, dnsPacket.AUTHORITATIVE_ANSWER | dnsPacket.TRUNCATED_RESPONSE, answers);
}

/**
 * Returns a name's IPv4 or IPv6 addresses, whichever the query asks for. Returns undefined if the query asks
 * for another record type.
 */
export function addressRecords({ type }: DnsQuery, addresses: readonly string[]): NameRecords | undefined {
  if (type !== "A" && type !== "AAAA") return undefined;
  return { type, data: addresses.filter((address) => isIPv4(address) === (type === "A")) };
}

/** Encodes an NXDOMAIN response. */
export function unknownResponse(query: DnsQuery): Uint8Array {
  return respond(query, dnsPacket.AUTHORITATIVE_ANSWER | NAME_ERROR, []);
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
  const whole = { name: labels.join(".") };
  const network = labels.pop();
  return labels.length > 0 ? [whole, { name: labels.join("."), network }] : [whole];
}

/** Returns the IPv4 address of a name such as `2.0.0.10.in-addr.arpa`; undefined for other names. */
export function reversedAddress(name: string): string | undefined {
  const address = /^([\d.]+)\.in-addr\.arpa$/.exec(name)?.[1]?.split(".").reverse().join(".");
  return address !== undefined && isIPv4(address) ? address : undefined;
}

/**
 * Encodes an answer record, with a compression pointer to the name in the question. The library dns-packet
 * would repeat the whole name, which halves the number of records that fit.
 */
function encodeAnswer(type: NameRecords["type"], data: string): Uint8Array {
  const message = dnsPacket.encode({ answers: [{ type, name: ".", ttl: TTL_S, data }] });
  const headerAndNameBytes = 13;
  return Buffer.concat([QUESTION_POINTER, message.subarray(headerAndNameBytes)]);
}

function respond(query: DnsQuery, flags: number, answers: readonly Uint8Array[]): Uint8Array {
  const echoed = query.isRecursive ? dnsPacket.RECURSION_DESIRED : 0;
  const additionals = query.ednsBytes === undefined ? [] : [EDNS_RECORD];
  const start = dnsPacket.encode({
    type: "response",
    id: query.id,
    flags: flags | echoed | dnsPacket.RECURSION_AVAILABLE,
    questions: [query.question],
  });
  start.writeUInt16BE(answers.length, 6); // ANCOUNT, the number of answers in the DNS header
  start.writeUInt16BE(additionals.length, 10); // ARCOUNT, the number of additional records in the DNS header
  return Buffer.concat([start, ...answers, ...additionals]);
}

/** Reads a length-prefixed DNS message from a stream (RFC 1035, section 4.2.2). Returns undefined at the end of the stream. */
export async function readMessage(
  source: Pick<Deno.Conn, "read">,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const length = await readExactly(source, 2);
  return length && await readExactly(source, uint16At(length, 0));
}

/** Writes a length-prefixed DNS message to a stream. */
export async function writeMessage(target: Pick<Deno.Conn, "write">, message: Uint8Array): Promise<void> {
  const framed = new Uint8Array(message.length + 2);
  framed.set([message.length >> 8, message.length & 255]);
  framed.set(message, 2);
  await writeAll(target, framed);
}
