import type { Socket } from "node:net";
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { type ApiNode, NODES_HEADER, validNodes } from "../../agent/rpc/nodes_header.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { bareHost } from "../../runtime/lib/hosts.ts";
import type { Io } from "../io.ts";
import { printable } from "../output/mod.ts";
import { type KnownNodes, type NamedContext, readKnownNodes, writeKnownNodes } from "./known_nodes.ts";

/** How long a node may be silent before the next one is tried too, in milliseconds. */
const NEXT_NODE_MS = 1_000;

/** An address to connect to. */
export interface Target {
  url: URL;
  /** Name of the node, if it is known. */
  node?: string;
  /** Set for a learned address: what its server must prove. It needs the key, or a trusted certificate for the name. */
  proof?: { pin: string; certificateName: string };
}

/** Opens a verified connection on which nothing has been sent. */
export type Dial = (target: Target, signal?: AbortSignal) => Promise<Socket>;

export interface FailoverOptions {
  context: NamedContext;
  /** Public key of the cluster's self-signed certificates. */
  pin: string;
  /** Whether the command concerns the node at the context's own address, so that no other node will do. */
  needsOwnNode: boolean;
  io: Io;
}

/** Thrown if none of several nodes accepts a connection. The message names each node with its reason. */
export class NoNodeError extends Error {}

/**
 * Chooses the node to which a context connects, and learns the cluster's nodes from the responses. Only
 * connecting is repeated. A call is sent once, so it cannot take effect twice.
 */
export class Failover {
  readonly #own: URL;
  readonly #options: FailoverOptions;
  #known: KnownNodes;
  #current: Target;

  /** `own` is the context's own address, which must use TLS. */
  constructor(own: URL, options: FailoverOptions) {
    this.#own = own;
    this.#options = options;
    this.#known = readKnownNodes(options.context, options.io);
    this.#current = this.#targets()[0];
  }

  /** The node of the latest connection, or the node that will be tried first. */
  get current(): Target {
    return this.#current;
  }

  /** Connects to the first node that responds, and remembers it for later commands. */
  async connect(dial: Dial): Promise<Socket> {
    const { context, io } = this.#options;
    this.#known = readKnownNodes(context, io);
    const targets = this.#targets();
    const { target, socket } = await firstConnection(targets, dial);
    this.#current = target;
    if (target !== targets[0]) {
      const [first, used] = [targets[0], target].map(describeTarget);
      await io.err(`warning: cannot reach ${first} of context "${context.name}"; using ${used}\n`);
      await this.#save({ ...this.#known, preferred: target.proof && target.url.host });
    }
    return socket;
  }

  /** Asks the agent for the cluster's nodes with each call, and saves them if they have changed. */
  readonly learn: Interceptor = (next) => async (request) => {
    request.header.set(NODES_HEADER, "1");
    const response = await next(request);
    const nodes = validNodes(JSON.parse(decodeURIComponent(response.header.get(NODES_HEADER) ?? "[]")));
    if (nodes.length === 0) return response;
    const ownNode = this.#current.proof ? this.#known.ownNode : nodes[0].name;
    if (!this.#current.proof) this.#current.node = ownNode;
    await this.#save({ ...this.#known, nodes, ownNode });
    return response;
  };

  #targets(): Target[] {
    const { nodes, ownNode, preferred } = this.#known;
    const own = { url: this.#own, node: ownNode };
    if (this.#options.needsOwnNode) return [own];
    const learned = nodes.map((node) => this.#learnedTarget(node)).filter(({ url }) =>
      url.host !== own.url.host
    );
    const isPreferred = ({ url }: Target): boolean => url.host === preferred;
    return [...learned.filter(isPreferred), own, ...learned.filter((target) => !isPreferred(target))];
  }

  /**
   * A certificate for the learned IP address is not enough unless the node has announced one, because the
   * address may have passed to a stranger, who can get such a certificate.
   */
  #learnedTarget({ name, address, certificateName }: ApiNode): Target {
    const proof = { pin: this.#options.pin, certificateName: certificateName ?? bareHost(this.#own) };
    return { url: new URL(`https://${address}`), node: name, proof };
  }

  async #save(known: KnownNodes): Promise<void> {
    if (JSON.stringify(known) === JSON.stringify(this.#known)) return;
    this.#known = known;
    await writeKnownNodes(this.#options.context, { known, io: this.#options.io });
  }
}

/** Names an address for messages, with its node if that is known. */
export function describeTarget({ url, node }: Target): string {
  return node === undefined ? url.host : `node ${printable(String(node))} (${url.host})`;
}

/**
 * Dials the targets in order, as in RFC 8305 §5: an attempt starts when an earlier one fails, or after
 * {@linkcode NEXT_NODE_MS}. Returns the first connection, and cancels the other attempts.
 */
async function firstConnection(
  targets: readonly Target[],
  dial: Dial,
): Promise<{ target: Target; socket: Socket }> {
  if (targets.length === 1) return { target: targets[0], socket: await dial(targets[0]) };
  const turns = targets.map(() => Promise.withResolvers<void>());
  const cancels = targets.map(() => new AbortController());
  const attempts = targets.map(async (target, i) => {
    if (i > 0) await turns[i - 1].promise;
    cancels[i].signal.throwIfAborted();
    const timer = setTimeout(turns[i].resolve, NEXT_NODE_MS);
    try {
      const socket = await dial(target, cancels[i].signal);
      for (const other of cancels) if (other !== cancels[i]) other.abort();
      return { target, socket };
    } finally {
      clearTimeout(timer);
      turns[i].resolve();
    }
  });
  return await Promise.any(attempts).catch(({ errors }: AggregateError) => {
    const reasons = errors.map((error, i) => {
      const reason = error.code === "ECONNREFUSED" ? "connection refused" : printable(reasonOf(error));
      return `\n  ${describeTarget(targets[i])}: ${reason}`;
    });
    throw new ConnectError("no node responds", Code.Unavailable, {}, [], new NoNodeError(reasons.join("")));
  });
}
