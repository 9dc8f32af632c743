import { type Authority, parseAuthority } from "../routing/authority.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { isE2bHost } from "../e2b/hosts.ts";
import { forwardedOrigin, reportedOrigin, type TrustedProxies } from "../routing/forwarded.ts";
import { type HopField, hopLine, parseHopField, parseOverrides } from "../hop/protocol.ts";
import { equalsIgnoreCase, latin1, latin1Bytes } from "./bytes.ts";
import { Field, type RequestHead, type ResponseHead } from "./head.ts";
import { forwardingFields } from "./rewrite.ts";
import { HttpError } from "../http_error.ts";
import { type ChosenRoute, newCookie, stick } from "../routing/replica_set.ts";
import { workloadOf } from "../routing/route_table.ts";
import { type Admission, admit } from "../rules/admission.ts";
import { type HeaderEdits, headerLines } from "../rules/header_rules.ts";
import { checkPrivateName } from "../rules/private_names.ts";
import type { Upstream } from "../types.ts";

const NOTHING = new Uint8Array(0);
/** Sentinel that never equals the forwarding fields of a request, so that the cached result is not reused. */
const NOT_CACHED = "-";

/**
 * Routes the requests of one connection, and returns the header lines to add to them. Caches the last result, because the next
 * request usually has the same Host field.
 */
export class Http1Router {
  #host = "";
  #authority: Authority = { hostname: "", label: "" };
  #forwarding = NOTHING;
  /**
   * Header lines to add to the last request, whatever the upstream: the lines from the matching rule, and a
   * Host line for an HTTP/1.0 request that has none.
   */
  #ownLines = "";
  /** Value of the `Hypercore-Hop` header in the last request. */
  #hop = "";
  /**
   * The `X-Forwarded-*` and `Forwarded` fields of the last request, one per line, if it came from a trusted
   * proxy or another node.
   */
  #fields = "";
  /**
   * The set of trusted proxies that was in force when the forwarding headers in `#fields` were last
   * interpreted.
   */
  #readBy?: TrustedProxies;
  #origin: HopField;
  #hopLine = NOTHING;
  /** Cookies of the latest request to a service with sticky sessions. */
  #cookies = "";
  #responseEdits?: HeaderEdits;

  constructor(private readonly context: WorkerContext, private readonly client: ClientInfo) {
    this.#origin = connectionOrigin(client);
  }

  /**
   * Returns the route of a request that was parsed from `buffer`; undefined if its host name has rules, which {@linkcode admit} applies.
   * Throws {@linkcode HttpError}: 400, 404, 421, 503.
   */
  route(head: RequestHead, buffer: Uint8Array): ChosenRoute | undefined {
    this.#responseEdits = undefined;
    const route = this.#route(head, buffer);
    if (route) this.client.slot?.assign(this.#origin.clientAddress, workloadOf(route));
    return route;
  }

  /**
   * Applies the rules that are configured for the request's host name, and decides how to handle the request.
   * Call this right after {@linkcode route} has returned undefined for the request. Throws the errors of
   * `admit` in rules/admission.ts.
   */
  async admit(head: RequestHead, buffer: Uint8Array): Promise<Admission> {
    const { context, client } = this;
    const origin = this.#origin;
    const host = this.#host;
    const admission = await admit({
      hostPort: client.hostPort,
      authority: this.#authority,
      method: latin1(buffer, head.methodStart, head.methodEnd),
      scheme: origin.scheme,
      host,
      target: latin1(buffer, head.targetStart, head.targetEnd),
      clients: context.clients.of(fieldsOf(this.#fields), client),
      header: (name) => valuesOf(head, buffer, name).join(),
      isForwarded: client.hop !== undefined,
    }, context);
    this.#responseEdits = admission.responseEdits;
    if (admission.requestEdits) {
      const { removes, added, overrides } = admission.requestEdits;
      head.omitNamed(buffer, removes);
      this.#ownLines += headerLines(added);
      this.#origin = { ...origin, id: "", overrides };
      this.#forwarding = latin1Bytes(this.#ownLines + forwardingFields(this.#origin, host));
      this.#fields = NOT_CACHED;
    }
    client.slot?.assign(origin.clientAddress, workloadOf(admission.route));
    return { ...admission, route: this.#stick(admission.route, head, buffer) };
  }

  #route(head: RequestHead, buffer: Uint8Array): ChosenRoute | undefined {
    const { hostStart, hostEnd, hopStart, hopEnd } = head;
    const isHop = this.client.hop !== undefined;
    const isSameHop = !isHop || (this.#hop !== "" && equalsText(buffer, hopStart, hopEnd, this.#hop));
    const fields = isHop || this.client.mayBeProxy ? forwardingLines(head, buffer) : "";
    const hasHost = hostStart > 0;
    if (
      !isSameHop || !hasHost || fields !== this.#fields || this.#readBy !== this.context.isTrustedProxy ||
      !equalsText(buffer, hostStart, hostEnd, this.#host)
    ) {
      const host = hasHost ? latin1(buffer, hostStart, hostEnd) : this.client.host ?? "";
      this.#authority = parseAuthority(host);
      if (isHop) this.#hop = latin1(buffer, hopStart, hopEnd);
      this.#origin = this.#originOf(fields, host);
      this.#fields = fields;
      this.#readBy = this.context.isTrustedProxy;
      this.#host = host;
      this.#ownLines = hasHost ? "" : `Host: ${host}\r\n`;
      this.#forwarding = latin1Bytes(this.#ownLines + forwardingFields(this.#origin, host));
    }
    if (this.#host === "") throw new HttpError(400, "empty Host");
    if (isHop) return isE2bHost(this.#authority, this.context.routes) ? undefined : this.#localRoute();
    const { sites } = this.context;
    if (sites.mayAnswer(this.client)) {
      const path = latin1(buffer, head.targetStart, head.targetEnd);
      const answer = sites.answer({ scheme: this.#origin.scheme, host: this.#authority, path });
      if (answer) throw answer;
    }
    const { context, client } = this;
    checkPrivateName(this.#authority, { context, client, fields: () => fieldsOf(fields) });
    const route = this.current();
    if (route) return this.#stick(route, head, buffer);
    if (context.routes.rulesOf(client.hostPort, this.#authority)) return undefined;
    throw context.routes.refusal(client.hostPort, this.#authority, Date.now());
  }

  #stick(route: ChosenRoute, head: RequestHead, buffer: Uint8Array): ChosenRoute {
    if (!route.replica?.service.isSticky) return route;
    this.#cookies = valuesOf(head, buffer, "cookie").join(";");
    return stick(route, this.#cookies);
  }

  /**
   * Removes the response fields that the matching rule replaces, and returns the header lines to add: the
   * rule's headers, the cookie of a sticky service, and Strict-Transport-Security. If the workload or the
   * rule also sets Strict-Transport-Security, that field takes precedence, because it comes first (RFC 6797
   * §8.1).
   */
  editResponse(route: ChosenRoute, head: ResponseHead, buffer: Uint8Array): string {
    if (this.client.hop) return "";
    const cookie = route.replica?.service.isSticky ? newCookie(route, this.#cookies) : undefined;
    const security = this.context.sites.transportSecurity(this.#origin.scheme, this.#authority.hostname);
    const edits = this.#responseEdits;
    if (edits) head.omitNamed(buffer, edits.removes);
    return (edits ? headerLines(edits.added) : "") + (cookie ? `Set-Cookie: ${cookie}\r\n` : "") +
      (security ? `Strict-Transport-Security: ${security}\r\n` : "");
  }

  /** Looks up the current route for the host name of this connection's most recent request. */
  readonly current = (): ChosenRoute | undefined =>
    this.context.routes.lookup(this.client.hostPort, this.#authority);

  /**
   * Returns the header lines that identify the client: `X-Forwarded-*` and `Forwarded` for a container,
   * `Hypercore-Hop` for another node's proxy.
   */
  forwarding(upstream: Upstream, { id, protections }: ChosenRoute): Uint8Array {
    if (upstream.kind === "tcp") return this.#forwarding;
    if (this.#origin.id !== id || this.#origin.protections !== protections) {
      this.#origin = { ...this.#origin, id, protections };
      this.#hopLine = latin1Bytes(this.#ownLines + hopLine(this.#origin));
    }
    return this.#hopLine;
  }

  /** Client address of the last request: as reported by a trusted proxy, or otherwise the peer address of the connection. */
  get clientAddress(): string {
    return this.#origin.clientAddress;
  }

  /** Maximum length of the header lines that `forwarding` returns, in bytes. */
  get mostForwarding(): number {
    return this.#forwarding.length + (this.#origin.overrides ? hopLine(this.#origin).length : 0);
  }

  #originOf(lines: string, host: string): HopField {
    const { client, context } = this;
    const direct = client.hop ? parseHopField(this.#hop) : connectionOrigin(client);
    if (lines === "") return direct;
    const fields = fieldsOf(lines);
    if (!client.hop) return { ...direct, ...reportedOrigin(fields, { ...direct, host }, context) };
    const overrides = parseOverrides(fields);
    return { ...direct, overrides, ...forwardedOrigin(fields, { ...direct, host }, context.isTrustedProxy) };
  }

  /**
   * Returns the route of a request that another node has forwarded. Throws 421 if the workload has no
   * container on this node, because a request is never forwarded twice. Also throws 421 if the other node has
   * not applied the route's current password and allow list.
   */
  #localRoute(): ChosenRoute {
    const { id, hostPort, isTunnel, protections } = this.#origin;
    const route = this.context.routes.lookupLocal(hostPort, id);
    if (!route || route.sandbox || route.proxyKey) {
      throw new HttpError(421, "the workload does not run on this node", { hop: "not-here" });
    }
    if (route.protections !== undefined && route.protections !== protections) {
      throw new HttpError(421, "the nodes disagree about the password or allow list of this route", {
        hop: "protected",
      });
    }
    this.context.counters.hopsReceived++;
    return isTunnel ? { ...route, isTunnel } : route;
  }
}

function connectionOrigin({ address, hostPort, secure }: ClientInfo): HopField {
  return { id: "", hostPort, clientAddress: address, scheme: secure ? "https" : "http", port: hostPort };
}

/** Returns the forwarding fields of a request, each in the form `\nname:value` with a lower-case name. */
function forwardingLines(head: RequestHead, buffer: Uint8Array): string {
  let text = "";
  for (let i = 0; i < head.count; i++) {
    if (head.kind(i) !== Field.Forwarding) continue;
    const name = latin1(buffer, head.nameStart(i), head.nameEnd(i), true);
    text += `\n${name}:${latin1(buffer, head.valueStart(i), head.valueEnd(i))}`;
  }
  return text;
}

/**
 * Parses the result of {@linkcode forwardingLines} into values by name. The values of a repeated field are
 * joined with commas.
 */
function fieldsOf(lines: string): Map<string, string> {
  const fields = new Map<string, string>();
  for (const line of lines.split("\n").slice(1)) {
    const colon = line.indexOf(":");
    const [name, value] = [line.slice(0, colon), line.slice(colon + 1)];
    const before = fields.get(name);
    fields.set(name, before === undefined ? value : `${before},${value}`);
  }
  return fields;
}

/** Returns the indexes of the fields with a name, which is given in lower case. */
function indexesOf(head: RequestHead, buffer: Uint8Array, name: string): number[] {
  const indexes: number[] = [];
  for (let i = 0; i < head.count; i++) {
    if (equalsIgnoreCase(buffer, head.nameStart(i), head.nameEnd(i), name)) indexes.push(i);
  }
  return indexes;
}

function valuesOf(head: RequestHead, buffer: Uint8Array, name: string): string[] {
  return indexesOf(head, buffer, name).map((i) => latin1(buffer, head.valueStart(i), head.valueEnd(i)));
}

/** Reports whether `buffer[start, end)` equals a Latin-1 text. */
function equalsText(buffer: Uint8Array, start: number, end: number, text: string): boolean {
  if (end - start !== text.length) return false;
  for (let i = 0; i < text.length; i++) {
    if (buffer[start + i] !== text.charCodeAt(i)) return false;
  }
  return true;
}
