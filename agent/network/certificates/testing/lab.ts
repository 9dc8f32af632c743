import { joinNote } from "../../../cluster/state/cluster_events.ts";
import { X509Certificate } from "node:crypto";
import type { Record } from "../../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../../runtime/lib/log.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { type Locks, LockTable } from "../../../cluster/state/locks.ts";
import type { NodeSummary } from "../../../cluster/core/reads.ts";
import type { AcmeConfig } from "../../../config.ts";
import type { RecordStore } from "../../../cluster/records/records.ts";
import { memoryStore } from "../../../cluster/records/testing.ts";
import { toWire } from "../../../cluster/records/wire.ts";
import { AcmeClient } from "../acme/acme_client.ts";
import { CertificateOrders } from "../certificate_orders.ts";
import { CertificateRecords } from "../certificate_records.ts";
import { FakeAuthority } from "./fake_authority.ts";

/** A simulated node in {@linkcode Lab}, the test cluster for ordering certificates. */
export interface LabNode {
  id: string;
  store: RecordStore;
  records: CertificateRecords;
  orders: CertificateOrders;
  notes: string[];
  /** Simulates a crash of the node. */
  kill(): void;
}

/** A certificate authority that a test can use in place of the in-memory {@linkcode FakeAuthority}. */
export interface RemoteAuthority {
  directory: string;
  fetch(url: string, init: RequestInit): Promise<Response>;
}

/**
 * Simulated cluster whose nodes order certificates, by default from an in-memory authority. The test controls the clock, and
 * replication never fails within a partition.
 */
export class Lab {
  nowMs = Date.UTC(2026, 0, 1);
  readonly authority = new FakeAuthority(() => this.nowMs);
  readonly nodes: LabNode[] = [];
  /** Simulated partitions: each node can reach only the nodes of its own group. */
  groups: string[][] = [];
  /** IP addresses of each node. The nodes gossip on the first. */
  nodeAddresses: string[] = ["192.0.2.9"];
  /** IP addresses of single domains, in place of {@linkcode addresses}. */
  readonly addressesByDomain = new Map<string, string[]>();
  /** IP addresses to which all domains resolve. */
  addresses: string[] = ["192.0.2.1"];
  /**
   * The HTTP response that the simulated servers at {@linkcode addresses} send. If undefined, they refuse
   * connections.
   */
  response: string | undefined;
  /** The last HTTP request to one of the {@linkcode addresses}. */
  lastRequest = "";
  /** Body of all HTTPS responses. If undefined, HTTPS connections fail. */
  secureResponse: string | undefined;
  #requests = 0;
  readonly #ledgers = new Map<string, LockTable>();

  private constructor(readonly acme: Partial<AcmeConfig>, private readonly remote?: RemoteAuthority) {}

  static async start(
    count: number,
    acme: Partial<AcmeConfig> = {},
    remote?: RemoteAuthority,
  ): Promise<Lab> {
    const lab = new Lab(acme, remote);
    const ids = Array.from({ length: count }, (_, i) => `n${i + 1}`);
    lab.groups = [ids];
    for (const id of ids) lab.nodes.push(await lab.#node(id));
    return lab;
  }

  /** Domains that only redirect, each mapped to its target, such as `www.example.org` to `example.org`. */
  siblings = new Map<string, string>();

  /**
   * Sets the domains, and runs the checks of all nodes until they send no more requests to the authority. Does not advance the
   * clock.
   */
  async settle(domains: readonly string[] = ["a.test"]): Promise<void> {
    for (let before = -1; before !== this.#requests;) {
      before = this.#requests;
      await Promise.all(this.nodes.map(({ orders }) => {
        orders.want(new Set(domains), this.siblings);
        return orders.check();
      }));
    }
  }

  async after(ms: number, domains?: readonly string[]): Promise<void> {
    this.nowMs += ms;
    await this.settle(domains);
  }

  certificate(of = this.nodes[0], domain = "a.test"): X509Certificate {
    const { chain } = of.records.certificate(domain)!;
    return new X509Certificate(chain);
  }

  #groupOf(id: string): string[] {
    return this.groups.find((group) => group.includes(id)) ?? [];
  }

  async #node(id: string): Promise<LabNode> {
    const store = await memoryStore({ nowMs: () => this.nowMs });
    store.onWritten = (record) => {
      for (const each of this.nodes) {
        if (each.id !== id && this.#groupOf(id).includes(each.id)) {
          void each.store.merge([toWire(record) as Record]);
        }
      }
    };
    const closing = new AbortController();
    const { signal } = closing;
    const records = new CertificateRecords(store);
    const notes: string[] = [];
    const summary = (other: string) =>
      fake<NodeSummary>({
        id: other,
        name: other,
        isSelf: other === id,
        life: "live",
        member: {
          tags: { "acme": "1", ...this.acme.dnsCommand && { "acme-dns": "1" } },
          address: { host: this.nodeAddresses[0] },
        },
      });
    const hasMajority = () => this.#groupOf(id).length * 2 > this.nodes.length;
    const { directory } = this.remote ?? this.authority;
    const orders = new CertificateOrders({
      nodeId: id,
      nodeName: id,
      acme: { directory, ...this.acme },
      config: { quorum: "majority" },
      client: new AcmeClient({
        directory,
        fetch: async (url, init) => {
          signal.throwIfAborted();
          this.#requests++;
          const response = await (this.remote?.fetch(url, init) ?? this.authority.fetch(id, url, init));
          signal.throwIfAborted();
          return response;
        },
        nowMs: () => this.nowMs,
        signal,
      }),
      certificateRecords: records,
      core: {
        nodes: () => this.#groupOf(id).map(summary),
        get hasMajority() {
          return hasMajority();
        },
      },
      locks: this.#locks(id),
      recordSync: { isBehind: false },
      replicate: async ({ key, version }, { needsMajority }) => {
        signal.throwIfAborted();
        if (needsMajority && !hasMajority()) throw new Error("only a minority can be reached");
        const group = this.nodes.filter((each) => this.#groupOf(id).includes(each.id));
        await Promise.all(group.map((each) => each.records.known(key, { counter: version.counter, signal })));
      },
      domainNetwork: {
        resolve: (name, type) =>
          Promise.resolve(type === "A" ? this.addressesByDomain.get(name) ?? this.addresses : []),
        connect: () => this.#connect(),
        fetch: () =>
          this.secureResponse === undefined
            ? Promise.reject(new TypeError("connection refused"))
            : Promise.resolve(new Response(this.secureResponse)),
      },
      addressesOf: () => this.nodeAddresses,
      events: {
        emit: (_node, event, options) =>
          void (event?.case === "note" && notes.push(joinNote(event.value, options?.privateReason))),
      },
      nowMs: () => this.nowMs,
      signal,
      log: silentLog,
    });
    const kill = () => {
      orders[Symbol.dispose]();
      this.groups = this.groups.map((group) => group.filter((each) => each !== id));
      closing.abort(new Error("killed"));
    };
    return { id, store, records, orders, notes, kill };
  }

  /**
   * Returns the locks of a node's partition. Each partition has a separate lock table. The locks of a killed
   * node are released, because the remaining nodes form a new partition with an empty table.
   */
  #locks(id: string): Pick<Locks, "take"> {
    return {
      take: async (key, holder) => {
        const group = this.#groupOf(id).join();
        const ledger = this.#ledgers.get(group) ?? new LockTable();
        this.#ledgers.set(group, ledger);
        const request = { key, token: crypto.randomUUID(), holder, leaseMs: 15_000, nodeId: "" };
        const answer = await Promise.resolve(ledger.handle(this.nowMs, request));
        if (!answer.granted) return { kind: "held", holder: answer.holder };
        const release = () => Promise.resolve(void ledger.handle(this.nowMs, { ...request, leaseMs: 0 }));
        return { kind: "granted", describe: () => {}, release };
      },
    };
  }

  #connect(): Promise<Deno.Conn> {
    if (this.response === undefined) return Promise.reject(new Error("connection refused"));
    const chunks = [new TextEncoder().encode(this.response)];
    return Promise.resolve(fake<Deno.Conn>({
      write: (bytes: Uint8Array) => {
        this.lastRequest = new TextDecoder().decode(bytes);
        return Promise.resolve(bytes.length);
      },
      read: (buffer: Uint8Array) => {
        const chunk = chunks.shift();
        if (chunk !== undefined) buffer.set(chunk);
        return Promise.resolve(chunk?.length ?? null);
      },
      close: () => {},
      [Symbol.dispose]: () => {},
    }));
  }
}
