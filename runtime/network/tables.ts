import { Mutex } from "async-mutex";
import { Nft } from "./nft.ts";
import {
  canChange,
  type Chain,
  contentOf,
  creation,
  difference,
  isListed,
  replacement,
  type TableContent,
} from "./changes/table_script.ts";

export type { Chain, NamedSet } from "./changes/table_script.ts";

/**
 * Bits of the conntrack mark. One marks connections that one of our nft tables has allowed to reach a
 * container or the tunnel. The other marks connections between two workloads.
 */
export const ADMITTED_BIT = 0x0100_0000;
const PRIVATE_BIT = 0x0200_0000;
/**
 * Bit of the conntrack mark for connections to a real machine whose address happens to lie in the network of
 * the services' virtual addresses.
 *
 * It is used only for IPv4. wg-quick copies conntrack marks to packets, and for IPv6 this bit of the packet
 * mark is taken by `LOOP_MARK` (policy/rules.ts).
 */
const REAL_HOST_BIT = 0x0400_0000;
/** Bit of the conntrack mark of connections that this node forwards from a published port. */
export const PUBLISHED_BIT = 0x1000_0000;

/**
 * Conntrack mark of TCP connections from containers to the proxy's ports. The firewall accepts their packets even
 * after the port is closed to containers, so that open connections can drain.
 */
export const OPEN_PORT_MARK = "0x6863";

/**
 * nft statement that marks a connection as allowed to reach a container or the tunnel.
 *
 * Use it in a chain that runs before the priority `filter - 10` of the hooks forward and output, where
 * unmarked connections are dropped. In prerouting before `mangle`, it also allows a container to connect to
 * an address of its own node.
 */
export const ADMIT = `ct mark set ct mark | ${ADMITTED_BIT}`;
/**
 * nft condition that matches the packets of connections that {@linkcode ADMIT} has marked as allowed to reach
 * a container or the tunnel.
 */
export const IS_ADMITTED = `ct mark & ${ADMITTED_BIT} != 0`;
/**
 * nft statement that marks a connection between two workloads as allowed by the firewall. Unlike with
 * {@linkcode ADMIT}, its packets may pass only the interfaces of containers and of the tunnel between nodes.
 */
export const ADMIT_PRIVATE = `ct mark set ct mark | ${ADMITTED_BIT | PRIVATE_BIT}`;
/** nft condition that matches the packets of connections between two workloads. */
export const IS_PRIVATE = `ct mark & ${PRIVATE_BIT} != 0`;
/**
 * nft statement that marks a connection as going to a real machine. The mark is for machines whose address
 * happens to lie in the range that the cluster uses for virtual service addresses.
 */
export const NOTE_REAL_HOST = `ct mark set ct mark | ${REAL_HOST_BIT}`;
/**
 * nft condition that matches packets whose destination may be a service's virtual address, because their
 * connection is not marked as going to a real machine ({@linkcode NOTE_REAL_HOST}).
 */
export const MAY_BE_VIRTUAL = `ct mark & ${REAL_HOST_BIT} == 0`;

/** A separate nft table for one purpose, in addition to the table that isolates the containers. */
export interface Table {
  /**
   * Replaces the table's rules atomically, or removes the table if there are no chains. Until the first call,
   * the previous agent's table stays. Throws `failed`, and the next check of the firewall then retries.
   */
  set(chains: readonly Chain[]): Promise<void>;
}

/**
 * Keeps an nft table in the state that was last set. After the first write, only the differences are sent to
 * the kernel.
 */
export class ManagedTable implements Table {
  readonly #nft: Nft;
  readonly #sets: readonly string[];
  readonly #lock = new Mutex();
  #wanted?: TableContent;
  /** The content that the kernel's table has; absent if unknown. */
  #written?: TableContent;

  /**
   * `sets` are declarations of nft sets that the rules fill dynamically. The elements of these sets survive
   * changes of the rules.
   */
  constructor(options: Nft["options"] & { sets?: readonly string[] }) {
    this.#sets = options.sets ?? [];
    this.#nft = new Nft(options);
  }

  set(chains: readonly Chain[]): Promise<void> {
    this.#wanted = contentOf(chains);
    return this.#lock.runExclusive(() => this.#write());
  }

  /** Reports whether this is the nft table with the given family and name, and was last set to have no rules. */
  isUnused({ family, table }: { family: string; table: string }): boolean {
    return family === this.#nft.family && table === this.#nft.options.table &&
      this.#wanted?.chains.size === 0;
  }

  /**
   * Rewrites the nft table if it differs from the content that was last set. Returns whether the table had
   * been changed in the kernel. Throws `failed`.
   */
  restore(): Promise<boolean> {
    return this.#lock.runExclusive(async () => {
      if (this.#wanted === undefined) return false;
      const isDamaged = this.#written !== undefined && !isListed(this.#written, await this.#nft.list() ?? "");
      if (isDamaged) this.#written = undefined;
      await this.#write();
      return isDamaged;
    });
  }

  async #write(): Promise<void> {
    const after = this.#wanted!;
    const before = this.#written;
    if (after === before) return;
    const table = `${this.#nft.family} ${this.#nft.options.table}`;
    const definition = { content: after, declarations: this.#sets };
    const replace = () => this.#run(replacement(table, definition));
    this.#written = undefined;
    // Try to apply only the differences. That fails if another program has changed the nft table, in which
    // case the whole table is replaced.
    if (before && canChange(before, after)) {
      await this.#run(difference(table, { before, after })).catch(replace);
    } else if (before?.chains.size === 0) {
      // A replacement would remove the table first, and `HostWatch` checks the whole firewall after a removal.
      await this.#run(creation(table, definition)).catch(replace);
    } else await replace();
    this.#written = after;
  }

  async #run(commands: readonly string[]): Promise<void> {
    if (commands.length > 0) await this.#nft.change(`${commands.join("\n")}\n`);
  }
}

/** Returns an anonymous nft set or map of the distinct elements, of which there must be at least one. */
export function setOf(elements: Iterable<string | number>): string {
  return `{ ${[...new Set(elements)].sort().join(", ")} }`;
}

/** Returns `count` consecutive ports in nft's syntax. */
export function range(first: number, count: number): string {
  return count === 1 ? `${first}` : `${first}-${first + count - 1}`;
}
