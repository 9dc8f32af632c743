import { AbortScope } from "../../../runtime/lib/async.ts";
import { proxySettingsOf } from "../../../runtime/lib/proxy_settings.ts";
import { readInto } from "../../../runtime/lib/streams.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { PLAIN_HTTP_PORT } from "../../proxy/mod.ts";

/** Timeout of the request to each address of a domain, milliseconds. */
const PROBE_MS = 5_000;
/** Maximum number of addresses that are checked per domain. */
const MAX_ADDRESSES = 16;
/** Maximum number of bytes that are read from the response to a domain check. */
const MAX_RESPONSE_BYTES = 8_192;
/** Maximum number of nodes that an error message suggests for a domain's DNS records. */
const SUGGESTED_NODES = 3;

type RecordType = "A" | "AAAA";

/** Network access of {@linkcode checkDomain}; replaced in tests. */
export interface DomainNetwork {
  /** Resolves a name to its addresses. Returns an empty array if the name does not exist, and throws if the DNS query fails. */
  resolve: (name: string, type: RecordType, signal: AbortSignal) => Promise<string[]>;
  connect: (hostname: string, signal: AbortSignal) => Promise<Deno.Conn>;
  fetch: (url: string, init: RequestInit) => Promise<Response>;
  /** Reports whether `fetch` sends plain HTTP through a proxy; false by default. */
  hasProxy?: () => boolean;
}

/** Default {@linkcode DomainNetwork}, which uses the name servers of this machine. */
export const DOMAIN_NETWORK: DomainNetwork = {
  async resolve(name, type, signal) {
    try {
      return await Deno.resolveDns(`${name}.`, type, { signal });
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return [];
      throw error;
    }
  },
  connect: (hostname, signal) => connectTcp({ hostname, port: PLAIN_HTTP_PORT, signal }),
  fetch,
  hasProxy: () => proxySettingsOf(Deno.env.toObject())?.http !== undefined,
};

export interface DomainCheckOptions {
  /**
   * URL path that the check requests from the domain. Only the nodes of this cluster answer it with
   * `response`.
   */
  path: string;
  response: string;
  nodes: readonly NodeAddresses[];
  network: DomainNetwork;
  /**
   * Whether the check that the domain points to this cluster fails if none of the domain's addresses
   * responds.
   */
  mustAnswer: boolean;
  signal: AbortSignal;
}

/** A live node, with all its IP addresses. */
export interface NodeAddresses {
  name: string;
  addresses: readonly string[];
}

/** Why a domain does not seem to point to this cluster. */
export interface DomainProblem {
  /** The problem and its remedy. */
  text: string;
  /**
   * False if a certificate authority may reach the cluster all the same. A home router can answer requests from
   * its LAN with its own page, and forward only those from outside.
   */
  isCertain: boolean;
}

/**
 * Checks whether a domain points to this cluster, and returns the problem if it does not seem to.
 * Addresses that do not respond are ignored, because the NAT in front of a node may not support hairpinning. With `mustAnswer`, at
 * least one address must respond.
 */
export async function checkDomain(
  name: string,
  options: DomainCheckOptions,
): Promise<DomainProblem | undefined> {
  const { nodes, network, mustAnswer } = options;
  const addresses = await resolveAll(name, options);
  if (addresses.length === 0) {
    if (network.hasProxy?.() && await answersByProxy(name, options)) return undefined;
    return {
      text: `${name} has no address: create an A record with ${targetOf(nodes, "A")}`,
      isCertain: true,
    };
  }
  const leadsHere = await Promise.all(addresses.map((address) => answers(name, { ...options, address })));
  const wrong = addresses.filter((_, i) => leadsHere[i] === false);
  const hasPublicNode = (address: string) => publicNodes(nodes, typeOf(address)).length > 0;
  if (wrong.length === 0) {
    if (!mustAnswer || leadsHere.includes(true)) return undefined;
    return { text: `${name} does not respond`, isCertain: addresses.every(hasPublicNode) };
  }
  // Judge each IP version by itself, because nodes behind a router's NAT often have public IPv6 addresses.
  const foreign = wrong.filter(hasPublicNode);
  const type = (foreign.length > 0 ? foreign : wrong).some((each) => typeOf(each) === "A") ? "A" : "AAAA";
  if (foreign.length === 0) {
    const text = `${name} points to ${wrong.join(" and ")}, where another server responds to the nodes: ` +
      `check that the ${type} record has ${targetOf(nodes, type)}`;
    return { text, isCertain: false };
  }
  const text = `${name} points to ${foreign.join(" and ")}, which is not this cluster: ` +
    `remove the ${type} record, or change it to ${targetOf(nodes, type)}`;
  return { text, isCertain: true };
}

/** Returns the IPv4 and IPv6 addresses of a name. Throws if a DNS query fails. */
export async function resolveAll(
  name: string,
  { network, signal }: Pick<DomainCheckOptions, "network" | "signal">,
): Promise<string[]> {
  const found = await Promise.all(
    (["A", "AAAA"] as const).map((type) => network.resolve(name, type, signal)),
  );
  return found.flat().slice(0, MAX_ADDRESSES);
}

/** Describes the address that belongs into a DNS record. Never suggests a private address for it. */
function targetOf(nodes: readonly NodeAddresses[], type: RecordType): string {
  const listed = (texts: string[]) => texts.slice(0, SUGGESTED_NODES).join(", ");
  const reachable = publicNodes(nodes, type);
  if (reachable.length > 0) return `the public address of a node (${listed(reachable)})`;
  const names = listed(nodes.map(({ name }) => name));
  return `the public address of the router or load balancer that forwards the ports 80 and 443 to a node (${names})`;
}

/** Returns the nodes that have a public address for a type of record, each as in "n1: 203.0.113.10". */
function publicNodes(nodes: readonly NodeAddresses[], type: RecordType): string[] {
  return nodes.flatMap(({ name, addresses }) => {
    const address = addresses.find((each) => typeOf(each) === type && !isPrivateAddress(each));
    return address === undefined ? [] : `${name}: ${address}`;
  });
}

function typeOf(address: string): RecordType {
  return address.includes(":") ? "AAAA" : "A";
}

/**
 * Reports whether an address belongs to a node of this cluster, or to a load balancer in front of it. Returns undefined if the address
 * does not respond.
 */
async function answers(
  name: string,
  { address, path, response, network, signal }: DomainCheckOptions & { address: string },
): Promise<boolean | undefined> {
  using scope = new AbortScope([signal], { timeoutMs: PROBE_MS });
  try {
    using connection = await network.connect(address, scope.signal);
    using _cut = onAbort(scope.signal, () => connection.close());
    // Sends Accept and User-Agent, because web application firewalls reject requests without them.
    const fields = `Host: ${name}\r\nConnection: close\r\nAccept: */*\r\nUser-Agent: hypercore\r\n`;
    const request = `GET ${path} HTTP/1.1\r\n${fields}\r\n`;
    await connection.write(new TextEncoder().encode(request));
    const buffer = new Uint8Array(MAX_RESPONSE_BYTES);
    const length = await readInto(connection, buffer);
    const text = new TextDecoder().decode(buffer.subarray(0, length));
    if (text === "") return undefined;
    const target = secureRedirectOf(text, name);
    if (target === undefined) return text.includes(response);
    // Follows the redirect to HTTPS, as certificate authorities do.
    const redirected = await network.fetch(target, { redirect: "error", signal: scope.signal });
    return (await startOf(redirected)).includes(response);
  } catch {
    signal.throwIfAborted();
    return undefined;
  }
}

/**
 * Reports whether a request for the domain through the outbound HTTP proxy reaches this cluster. Behind such
 * a proxy, the machine's name servers may be unable to resolve public names.
 */
async function answersByProxy(
  name: string,
  { path, response, network, signal }: DomainCheckOptions,
): Promise<boolean> {
  using scope = new AbortScope([signal], { timeoutMs: PROBE_MS });
  try {
    const answer = await network.fetch(`http://${name}${path}`, { redirect: "error", signal: scope.signal });
    return (await startOf(answer)).includes(response);
  } catch {
    signal.throwIfAborted();
    return false;
  }
}

/** Returns the target of an HTTP response that redirects to port 443 of the same host; undefined for other responses. */
function secureRedirectOf(response: string, name: string): string | undefined {
  const location = /^HTTP\/1\.\d 30\d[^]*?\r\nlocation:[ \t]*(\S+)/i.exec(response)?.[1];
  const url = location === undefined ? null : URL.parse(location);
  return url?.protocol === "https:" && url.host === name ? url.href : undefined;
}

/** Returns the first part of a response body, at least {@linkcode MAX_RESPONSE_BYTES} if the body is that long. */
async function startOf({ body }: Response): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of body ?? []) {
    text += decoder.decode(chunk, { stream: true });
    if (text.length >= MAX_RESPONSE_BYTES) break;
  }
  return text;
}

function onAbort(signal: AbortSignal, listener: () => void): Disposable {
  signal.addEventListener("abort", listener);
  return { [Symbol.dispose]: () => signal.removeEventListener("abort", listener) };
}
