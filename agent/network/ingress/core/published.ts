import { isIP } from "node:net";
import type { NodeSummary } from "../../../cluster/core/reads.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { type Candidate, type ElectionState, holderAmong } from "./election.ts";
import { MAX_FLOATING_ADDRESSES, MAX_PROBLEM_LENGTH, MAX_UNREACHED } from "./limits.ts";

/**
 * Identifies the election for `--entry-command`. Every other election is identified by the floating address
 * that it is about.
 */
export const COMMAND = "command";

/**
 * The ingress state that a node publishes as JSON in the tag {@linkcode TAG.entry} of the node's signed
 * state.
 */
export interface PublishedIngress {
  /** The node's state in each election, by floating address or {@linkcode COMMAND}. */
  standings: Readonly<Record<string, ElectionState>>;
  /** The node's public addresses, for `--entry-command`. Empty if the node accepts no clients. */
  addresses: readonly string[];
  /**
   * Whether clients should be directed to this node only if no other node can serve them. Applies only to the
   * ingress that `--entry-command` manages.
   */
  isLastResort?: boolean;
}

/** A node that is configured with a floating address or with `--entry-command`. */
export interface IngressNode extends PublishedIngress {
  id: string;
  name: string;
  isSelf: boolean;
  isLive: boolean;
  hasLeft?: boolean;
}

/** Cache of parsed ingress states, keyed by the header of a node's state. */
export type ParsedIngresses = WeakMap<object, PublishedIngress | undefined>;

/** Returns the nodes that take part in any ingress election. Malformed published data is ignored. */
export function ingressNodes(
  nodes: readonly Pick<NodeSummary, "id" | "name" | "isSelf" | "life" | "header">[],
  parsed: ParsedIngresses = new WeakMap(),
): IngressNode[] {
  return nodes.flatMap(({ id, name, isSelf, life, header }) => {
    if (header === undefined) return [];
    const published = parsed.getOrInsertComputed(header, () => parseIngress(header.tags[TAG.entry]));
    return published === undefined
      ? []
      : { id, name, isSelf, isLive: life === "live", hasLeft: life === "left", ...published };
  });
}

/** Returns the candidates in the ingress election for `subject`, such as a floating IP address. */
export function candidatesFor(
  subject: string,
  nodes: readonly IngressNode[],
): (Candidate & { name: string })[] {
  return nodes.flatMap(({ id, name, isLive, hasLeft, standings }) =>
    subject in standings ? { id, name, isLive, hasLeft, ...standings[subject] } : []
  );
}

/** Returns the identifiers of all ingress elections (floating addresses and {@linkcode COMMAND}), sorted. */
export function subjectsOf(nodes: readonly IngressNode[]): string[] {
  return [...new Set(nodes.flatMap(({ standings }) => Object.keys(standings)))].sort();
}

/** Returns each node's role in each ingress election, by node id; see the message `EntryRole`. */
export function ingressRoles(
  nodes: readonly IngressNode[],
): Map<string, { subject: string; isHolder: boolean; problem: string }[]> {
  const holders = new Map(
    subjectsOf(nodes).map((each) => [each, holderAmong(candidatesFor(each, nodes))?.id]),
  );
  return new Map(nodes.map(({ id, isLive, standings }) => [
    id,
    Object.entries(standings).map(([subject, { problem = "" }]) => ({
      subject,
      isHolder: holders.get(subject) === id,
      problem: isLive ? problem : "",
    })),
  ]));
}

/**
 * Returns the public addresses of the nodes that should get clients. This node's addresses (`own`) come
 * first, and the rest are sorted.
 */
export function servingAddresses(own: PublishedIngress, others: readonly IngressNode[]): string[] {
  const serving = [own, ...others.filter(({ isLive }) => isLive)].filter(({ addresses }) =>
    addresses.length > 0
  );
  const ready = serving.filter(({ isLastResort }) => !isLastResort);
  const chosen = ready.length > 0 ? ready : serving;
  const rest = chosen.filter((each) => each !== own).flatMap(({ addresses }) => addresses).sort();
  return [...new Set([...chosen.includes(own) ? own.addresses : [], ...rest])];
}

/** Parses the tag {@linkcode TAG.entry}. Returns undefined if it is absent or malformed. */
export function parseIngress(text: string | undefined): PublishedIngress | undefined {
  if (text === undefined) return undefined;
  try {
    const { standings, addresses, isLastResort } = JSON.parse(text);
    const known = Object.entries<Record<string, unknown>>(standings)
      .filter(([subject]) => subject === COMMAND || isAddress(subject)).slice(0, MAX_FLOATING_ADDRESSES + 1);
    return {
      standings: Object.fromEntries(known.map(([subject, standing]) => [subject, parseStanding(standing)])),
      // Keep only valid IP addresses from the other node's state, because they become arguments of the
      // operator's `--entry-command` program.
      addresses: (addresses as unknown[]).filter(isAddress).slice(0, 2),
      isLastResort: isLastResort === true,
    };
  } catch {
    return undefined;
  }
}

function parseStanding(
  { fitness, affinity, term, isPending, mac, keptBy, problem, router, unreached }: Record<string, unknown>,
): ElectionState {
  return {
    fitness: typeof fitness === "number" ? fitness : 0,
    affinity: Number.isSafeInteger(affinity) ? affinity as number : undefined,
    term: Number.isSafeInteger(term) ? term as number : undefined,
    isPending: isPending === true,
    mac: typeof mac === "string" ? mac : undefined,
    keptBy: typeof keptBy === "string" ? keptBy : undefined,
    problem: typeof problem === "string" ? problem.slice(0, MAX_PROBLEM_LENGTH) : undefined,
    router: router === "none" || router === "silent" ? router : undefined,
    unreached: Array.isArray(unreached) ? unreached.slice(0, MAX_UNREACHED).map(String) : undefined,
  };
}

function isAddress(text: unknown): text is string {
  return typeof text === "string" && isIP(text) !== 0 && !text.includes("%");
}
