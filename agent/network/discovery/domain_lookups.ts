// @ts-types="@types/dns-packet"
import { Buffer } from "node:buffer";
import { randomInt } from "node:crypto";
import dnsPacket from "dns-packet";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { allowsName } from "../../../runtime/lib/domains.ts";
import { resolvableDomains } from "../../../runtime/contract/network_rules.ts";
import type { ContainerInfo } from "../../../runtime/engine.ts";
import { sleepUnref } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { Attachments } from "../../../runtime/network/attachments.ts";
import { isFailure } from "../../proxy/dns/attempts.ts";
import { Forwarder } from "../../proxy/dns/forwarder.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

/** How long the result of a lookup answers further queries for its name, in milliseconds. */
const CACHE_MS = 5_000;
/** Maximum number of a workload's lookups that are in progress or cached. It bounds the changes of the firewall too. */
export const MAX_RECENT_LOOKUPS = 64;
/** Maximum number of addresses in one answer. */
export const MAX_ANSWER_ADDRESSES = 32;
/** How often expired addresses are closed, in milliseconds. */
const EXPIRY_MS = 60_000;

export interface DomainLookupsOptions {
  manager: Pick<WorkloadManager, "at" | "list">;
  attachments: Pick<Attachments, "openAddresses">;
  /** Returns the IP addresses of the node's name servers. */
  servers(): Promise<readonly string[]>;
  /** Port of those name servers; 53 by default. */
  port?: number;
  log: Log;
}

/**
 * Resolves names for the workloads whose egress is restricted to domains, and opens the addresses. The proxy's name
 * server only passes the name on, so a compromised proxy cannot choose what is opened.
 */
export class DomainLookups implements AsyncDisposable {
  readonly #options: DomainLookupsOptions;
  readonly #stack = new AsyncDisposableStack();
  readonly #forwarder: Forwarder;
  readonly #recent = new WeakMap<ContainerInfo, Map<string, Promise<string[]>>>();

  constructor(options: DomainLookupsOptions) {
    this.#options = options;
    const { signal } = this.#stack.adopt(new AbortController(), (closing) => closing.abort());
    this.#forwarder = new Forwarder({ signal, port: options.port });
  }

  start(): void {
    const onError = onFailure(this.#options.log).warn("cannot close the expired addresses of domains");
    this.#stack.defer(repeat(() => this.#expire(), { everyMs: EXPIRY_MS, onError }).stop);
  }

  /**
   * Returns the public IPv4 addresses of a name, once the workload with the address `client` can connect to them.
   * Throws `denied` if the workload's rules do not allow the name, `exhausted` and `unavailable`.
   */
  async lookUp(client: string, name: string): Promise<string[]> {
    const { id = "", container } = this.#options.manager.at(client) ?? {};
    if (container === undefined || !allowsName(resolvableDomains(container.networkRules) ?? [], name)) {
      throw cannot(`look up "${name}"`, "denied", "no egress rule of the workload allows it");
    }
    const recent = this.#recent.getOrInsertComputed(container, () => new Map());
    if (!recent.has(name) && recent.size >= MAX_RECENT_LOOKUPS) {
      throw cannot(`look up "${name}"`, "exhausted", "the workload asks for too many names");
    }
    return await recent.getOrInsertComputed(name, () => {
      const opening = this.#open(id, name);
      void Promise.allSettled([opening]).then(() => sleepUnref(CACHE_MS)).then(() => recent.delete(name));
      return opening;
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }

  async #open(id: string, name: string): Promise<string[]> {
    const byUdp = await this.#query(name, { isTcp: false });
    const { answers = [] } = byUdp.flag_tc ? await this.#query(name, { isTcp: true }) : byUdp;
    const addresses = answers.flatMap((record) => record.type === "A" ? record.data : [])
      .filter((address) => !isPrivateAddress(address)).slice(0, MAX_ANSWER_ADDRESSES);
    await this.#options.attachments.openAddresses(id, addresses.map((address) => ({ name, address })));
    return addresses;
  }

  async #query(name: string, { isTcp }: { isTcp: boolean }): Promise<dnsPacket.DecodedPacket> {
    const header = { type: "query", id: randomInt(1 << 16), flags: dnsPacket.RECURSION_DESIRED } as const;
    const query = new Uint8Array(dnsPacket.encode({ ...header, questions: [{ type: "A", name }] }));
    const response = await this.#forwarder.forward(query, { servers: await this.#options.servers(), isTcp });
    if (response !== undefined && !isFailure(response)) return dnsPacket.decode(Buffer.from(response));
    throw cannot(`look up "${name}"`, "unavailable", "the node's name servers have no answer");
  }

  async #expire(): Promise<void> {
    const { manager, attachments } = this.#options;
    for (const { id, container } of manager.list()) {
      if (container?.networkRules?.egressDomains?.length) await attachments.openAddresses(id, []);
    }
  }
}
