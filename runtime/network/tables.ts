import { createHash } from "node:crypto";
import { Mutex } from "async-mutex";
import { Nft } from "./nft.ts";

/** Bits of the conntrack mark. */
export const ADMITTED_BIT = 0x0100_0000;
const PRIVATE_BIT = 0x0200_0000;
/** Only for IPv4: wg-quick copies the mark to packets, and for IPv6 this bit is `LOOP_MARK` (policy/rules.ts). */
const REAL_HOST_BIT = 0x0400_0000;
/** Bit of the conntrack mark of connections that this node forwards from a published port. */
export const PUBLISHED_BIT = 0x1000_0000;

/**
 * Conntrack mark of TCP connections from containers to the proxy's ports. The firewall accepts their packets even
 * after the port is closed to containers, so that open connections can drain.
 */
export const OPEN_PORT_MARK = "0x6863";

/**
 * nft statement that lets a connection reach a container or the tunnel. Use it before the priority `filter - 10` of the hooks forward
 * or output. In prerouting before `mangle`, it also lets a container connect to an address of its node.
 */
export const ADMIT = `ct mark set ct mark | ${ADMITTED_BIT}`;
/** nft condition that matches the packets of admitted connections. */
export const IS_ADMITTED = `ct mark & ${ADMITTED_BIT} != 0`;
/** Like {@linkcode ADMIT}, for a connection between two workloads. Its packets pass only the interfaces of containers and the tunnel. */
export const ADMIT_PRIVATE = `ct mark set ct mark | ${ADMITTED_BIT | PRIVATE_BIT}`;
/** nft condition that matches the packets of connections between two workloads. */
export const IS_PRIVATE = `ct mark & ${PRIVATE_BIT} != 0`;
/** nft statement that notes that a connection is to a real host, although its address is in the network of the virtual addresses. */
export const NOTE_REAL_HOST = `ct mark set ct mark | ${REAL_HOST_BIT}`;
/** nft condition that matches the packets of connections without that note. */
export const MAY_BE_VIRTUAL = `ct mark & ${REAL_HOST_BIT} == 0`;

/** A chain of an nft table. */
export interface Chain {
  name: string;
  /** Declaration of a base chain, such as `type nat hook prerouting priority dstnat`; absent for a regular chain. */
  hook?: string;
  /** Rules in nft's syntax, without comments and named sets. */
  rules: readonly string[];
}

/** An nft table for one concern, beside the one that isolates the containers. */
export interface Table {
  /**
   * Replaces the rules atomically; without chains, removes the table. Until the first call, the table of an earlier agent stays. Throws
   * `failed`; the next check of the firewall then tries again.
   */
  set(chains: readonly Chain[]): Promise<void>;
}

/** Keeps an nft table as it was set. Each rule has a digest of the whole table as its comment, which reveals foreign and outdated rules. */
export class ManagedTable implements Table {
  readonly #nft: Nft;
  readonly #sets: readonly string[];
  readonly #lock = new Mutex();
  #wanted?: readonly Chain[];
  /** Digests of what the kernel has: of everything, and of the chains without their rules. */
  #written?: { all: string; declarations: string };

  /** `sets` are declarations of nft sets that the rules fill. Their elements outlast changes of the rules. */
  constructor(options: Nft["options"] & { sets?: readonly string[] }) {
    this.#sets = options.sets ?? [];
    this.#nft = new Nft(options);
  }

  set(chains: readonly Chain[]): Promise<void> {
    this.#wanted = chains;
    return this.#lock.runExclusive(() => this.#write());
  }

  /** Writes the table again if it is not as it was set. Returns whether it did. Throws `failed`. */
  restore(): Promise<boolean> {
    return this.#lock.runExclusive(async () => {
      const wanted = this.#wanted;
      if (wanted === undefined) return false;
      const isDamaged = digestOf(wanted) === this.#written?.all && !await this.#has(wanted);
      if (isDamaged) this.#written = undefined;
      await this.#write();
      return isDamaged;
    });
  }

  async #has(chains: readonly Chain[]): Promise<boolean> {
    const listing = (await this.#nft.list())?.replace(/^\tset [^]*?^\t\}/gm, "");
    const rules = listing?.match(/^\t\t(?!type \w+ hook )\S.*$/gm) ?? [];
    const comment = `comment "${digestOf(chains)}"`;
    return rules.length === chains.flatMap(({ rules }) => rules).length &&
      rules.every((rule) => rule.endsWith(comment));
  }

  async #write(): Promise<void> {
    const chains = this.#wanted!, before = this.#written;
    const all = digestOf(chains), declarations = digestOf(chains.map((chain) => ({ ...chain, rules: [] })));
    if (all === before?.all) return;
    const table = `table ${this.#nft.family} ${this.#nft.options.table}`;
    const blocks = chains.flatMap(({ name, hook, rules }) => [
      `chain ${name} {`,
      ...hook === undefined ? [] : [`${hook}; policy accept;`],
      ...rules.map((rule) => `${rule} comment "${all}"`),
      "}",
    ]);
    // A flush keeps the hooks, so that no packet passes while they are exchanged.
    const clear = declarations === before?.declarations ? "flush" : "delete";
    const script = [
      table,
      `${clear} ${table}`,
      ...chains.length > 0 ? [`${table} {`, ...this.#sets, ...blocks, "}"] : [],
    ];
    this.#written = undefined;
    await this.#nft.change(`${script.join("\n")}\n`);
    this.#written = { all, declarations };
  }
}

/** Returns an anonymous nft set or map of the distinct elements, of which there must be at least one. */
export function setOf(elements: Iterable<string | number>): string {
  return `{ ${[...new Set(elements)].sort().join(", ")} }`;
}

function digestOf(chains: readonly Chain[]): string {
  return createHash("sha256").update(JSON.stringify(chains)).digest("hex").slice(0, 16);
}
