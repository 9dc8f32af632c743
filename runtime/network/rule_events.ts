import { attributeText, type NetlinkMessage, NetlinkSocket, parseAttributes } from "./netlink_socket.ts";

/** Constants for a netlink socket that receives the changes of nftables rules (linux/netfilter/nfnetlink.h). */
const NETLINK_NETFILTER = 12;
const NFNLGRP_NFTABLES = 7;
const SUBSYSTEM_NFTABLES = 10;
/** Size of `struct nfgenmsg`, in bytes. */
const FIXED_BYTES = 4;
/** Kinds of events by netlink message type, and the attributes with the names (linux/netfilter/nf_tables.h). */
const KINDS: Readonly<Record<number, RuleEvent["kind"]>> = {
  2: "table-removed",
  6: "rule-added",
  8: "rule-removed",
};
const [TABLE, CHAIN] = [1, 2];
const FAMILIES: Readonly<Record<number, string>> = { 1: "inet", 2: "ip", 10: "ip6" };

/** A change of the machine's nftables rules. */
export interface RuleEvent {
  kind: "table-removed" | "rule-added" | "rule-removed";
  /** `inet`, `ip` or `ip6`; events of other families are ignored. */
  family: string;
  table: string;
  /** The nftables chain of the added or removed rule. Absent if the event is the removal of a table. */
  chain?: string;
}

/**
 * Receives the changes of nftables rules in this process's network namespace. The constructor throws RuntimeError `precondition`
 * if the kernel or the C library does not support this.
 */
export class RuleEvents implements Disposable {
  readonly #socket = new NetlinkSocket("nftables", {
    protocol: NETLINK_NETFILTER,
    groups: [NFNLGRP_NFTABLES],
  });

  /** Reports whether any event since the last call matches the predicate `matters`. Also returns true if events were lost. */
  changed(matters: (event: RuleEvent) => boolean): boolean {
    return this.#socket.received((message) => {
      const event = parseRuleEvent(message);
      return event !== undefined && matters(event);
    });
  }

  [Symbol.dispose](): void {
    this.#socket[Symbol.dispose]();
  }
}

function parseRuleEvent({ type, body }: NetlinkMessage): RuleEvent | undefined {
  const kind = type >> 8 === SUBSYSTEM_NFTABLES ? KINDS[type & 0xff] : undefined;
  const family = FAMILIES[body[0]];
  if (kind === undefined || family === undefined) return undefined;
  const attributes = parseAttributes(body.subarray(FIXED_BYTES));
  const table = attributeText(attributes.get(TABLE));
  if (kind === "table-removed") return { kind, family, table };
  return { kind, family, table, chain: attributeText(attributes.get(CHAIN)) };
}
