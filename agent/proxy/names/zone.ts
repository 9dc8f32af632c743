import { compareTexts } from "../../../runtime/lib/text.ts";
import type { NetworkMember } from "./member.ts";
import { AddressBook, type BookOptions, type Slot } from "./address_book.ts";
import { SEARCH_DOMAIN, workloadNames } from "../dns/message.ts";
import { type Caller, prefer, readiest, receivers, targetOf } from "./receivers.ts";

/** Prefix that makes a service name resolve to the real addresses of the replicas, as in Docker Swarm. */
const TASKS = "tasks.";

/** A virtual address, and the address of the container that it routes to. */
interface DnatTarget {
  address: string;
  container: string;
}

/** A container on this node that belongs to a private network and sends DNS queries. */
export interface Client {
  member: NetworkMember;
  address: string;
}

/** The names and virtual addresses that the workloads with one set of private networks see. */
export class Zone {
  readonly book: AddressBook;
  readonly #byOwner: ReadonlyMap<string, NetworkMember[]>;
  /**
   * The workloads in this DNS zone, by id and by default host name. During an update, the old and the new
   * replica have the same host name.
   */
  readonly #byHost = new Map<string, NetworkMember[]>();
  readonly #byName = new Map<string, NetworkMember[]>();
  readonly #byAddress = new Map<string, NetworkMember>();
  readonly #members: ReadonlySet<NetworkMember>;
  /** Cache of the results of {@linkcode targets}, by caller. */
  readonly #targets = new Map<string, readonly DnatTarget[]>();

  /** Builds the DNS zone from `members`, the workloads of all private networks that the zone covers. */
  constructor(members: ReadonlySet<NetworkMember>, book?: BookOptions) {
    this.#members = members;
    const oldestFirst = [...members].sort((a, b) =>
      a.createdAtMs - b.createdAtMs || compareTexts(a.id, b.id)
    );
    const applications = new Set(oldestFirst.map(({ application }) => application));
    this.book = new AddressBook(oldestFirst.flatMap(slotsOf), book);
    this.#byOwner = Map.groupBy(oldestFirst, ({ owner }) => owner);
    for (const member of oldestFirst) {
      for (const host of new Set([member.id, member.hostname ?? member.id])) {
        this.#byHost.set(host, [...this.#byHost.get(host) ?? [], member]);
      }
      for (const { address } of member.copies) this.#byAddress.set(address, member);
      for (const name of namesOf(member)) {
        // Skip a name whose last label is the name of another application. Otherwise a workload could give
        // itself an alias of the form `SERVICE.APPLICATION`, and receive the connections meant for that
        // application's service.
        const last = name.slice(name.lastIndexOf(".") + 1);
        if (last !== name && last !== member.application && applications.has(last)) continue;
        this.#byName.getOrInsert(name, []).push(member);
      }
    }
  }

  /** Reports whether the zone was built from exactly these member objects, compared by identity. */
  consistsOf(members: ReadonlySet<NetworkMember>): boolean {
    return members.size === this.#members.size && members.isSubsetOf(this.#members);
  }

  /**
   * Resolves a lower-case name in the private networks of the container that asks (`client`). Returns
   * undefined if no container there has the name. If the asking container itself has the name, the result
   * includes its real address.
   */
  addresses(client: Client, queried: string): string[] | undefined {
    for (const { name, network } of workloadNames(queried).flatMap(spellingsOf)) {
      const networks = client.member.networks.filter((each) => network === undefined || each === network);
      const isVisible = (member: NetworkMember) => member.networks.some((each) => networks.includes(each));
      const hosts = this.#byHost.get(name)?.filter(isVisible) ?? [];
      if (hosts.length > 0) return realAddresses(client, [chooseHost(hosts, client.member)]);
      const circles = [
        (member: NetworkMember) => areRelated(member, client.member) && isVisible(member),
        ...networks.map((each) => (member: NetworkMember) => member.networks.includes(each)),
      ];
      for (const isInCircle of circles) {
        const holders = this.#holders(name, isInCircle);
        if (holders.length > 0) return this.#virtualAddresses(client, { name, holders });
        const tasks = name.startsWith(TASKS) ? this.#holders(name.slice(TASKS.length), isInCircle) : [];
        if (tasks.length > 0) return realAddresses(client, tasks);
      }
    }
  }

  /**
   * Returns the DNS names of a real or virtual IP address. Returns undefined if no workload in the private
   * networks has that address.
   */
  names(address: string): string[] | undefined {
    const slot = this.book.slotAt(address);
    if (slot !== undefined) {
      const member = this.#byOwner.get(slot.owner)?.at(-1);
      return member && (slot.isExclusive ? [replicaName({ ...member, ...slot })] : member.names.slice(0, 1));
    }
    const member = this.#byAddress.get(address);
    if (member === undefined) return undefined;
    const names = namesOf(member).filter((name) => this.#byName.get(name)?.includes(member));
    // Return a host name that is unique to this container, because servers check that a reverse lookup
    // resolves back to the same address. Put it both first and last in the list, because glibc uses the first
    // name and musl the last.
    const { id, hostname = id } = member;
    const host = this.#byHost.get(hostname)!.length === 1 ? hostname : id;
    return [host, ...names, `${host}.${SEARCH_DOMAIN}`];
  }

  /**
   * Returns the container that each virtual address routes to when the workload `caller` connects to it.
   * Omits addresses without a running container.
   */
  targets(caller: Caller): readonly DnatTarget[] {
    const key = `${caller.application} ${caller.revision} ${caller.role}`;
    return this.#targets.getOrInsertComputed(key, () => this.#findTargets(caller));
  }

  #findTargets(caller: Caller): DnatTarget[] {
    const byOwner = Map.groupBy(this.book.entries, ([, { owner }]) => owner);
    return [...byOwner].flatMap(([owner, entries]) => {
      const replicas = this.#byOwner.get(owner) ?? [];
      const chosen = receivers(replicas, caller);
      const [inSlot, chosenInSlot] = [replicas, chosen].map((each) => Map.groupBy(each, ({ slot }) => slot));
      return entries.flatMap(([address, { slot, isExclusive }]) => {
        const receiver = isExclusive
          ? receivers(inSlot.get(slot) ?? [], caller).at(0)
          : chosenInSlot.get(slot)?.[0] ?? chosen.at(slot % chosen.length);
        return receiver === undefined ? [] : [{ address, container: targetOf(receiver)!.address }];
      });
    });
  }

  /**
   * Returns the workloads that a DNS name refers to. If several applications use the name, returns the
   * workloads of only one. To choose it, takes the workloads that are most ready to accept connections, and
   * picks the application of the oldest among them.
   */
  #holders(name: string, isInCircle: (member: NetworkMember) => boolean): NetworkMember[] {
    const holders = this.#byName.get(name)?.filter(isInCircle) ?? [];
    const [first] = readiest(holders);
    return holders.filter((member) => areRelated(member, first));
  }

  #virtualAddresses(client: Client, { name, holders }: { name: string; holders: NetworkMember[] }): string[] {
    // Several services can have the same DNS alias. Prefer the services that are ready to accept connections.
    const owners = new Set(readiest(holders).map(({ owner }) => owner));
    const staying = prefer(
      holders.filter(({ owner }) => owners.has(owner)),
      ({ copies }) => copies.some(({ status }) => status !== "stopping"),
    );
    const isOwn = holders.includes(client.member);
    const addresses = staying.flatMap(({ owner, slot, names }) => {
      if (isOwn && owner === client.member.owner && slot === client.member.slot) return [];
      return this.book.addressOf({ owner, slot, isExclusive: !names.includes(name) }) ?? [];
    });
    return [...isOwn ? [client.address] : [], ...new Set(addresses)];
  }
}

/**
 * Chooses the workload that a host name resolves to. `hosts` are the workloads in the network that have this
 * name, oldest first. Workloads of the caller's own application take precedence.
 */
function chooseHost(hosts: readonly NetworkMember[], caller: NetworkMember): NetworkMember {
  if (hosts.includes(caller)) return caller;
  const [first] = prefer(hosts, (member) => areRelated(member, caller));
  return receivers(hosts.filter(({ owner }) => owner === first.owner), caller).at(0) ?? first;
}

function realAddresses(client: Client, members: readonly NetworkMember[]): string[] {
  return members.flatMap((member) =>
    member === client.member ? client.address : targetOf(member)?.address ?? []
  );
}

/** Reports whether two members belong to one application, or are the same workload. */
function areRelated(a: NetworkMember, b: NetworkMember): boolean {
  return a.owner === b.owner || (a.application !== "" && a.application === b.application);
}

function namesOf(member: NetworkMember): readonly string[] {
  return member.application === "" ? member.names : [...new Set([...member.names, replicaName(member)])];
}

/** Returns the name that Docker Compose gives to the container of a replica. */
function replicaName({ application, service, slot }: NetworkMember): string {
  return `${application}-${service}-${slot}`.toLowerCase();
}

/**
 * Returns the query, plus a variant with hyphens if the name looks like a replica's name with underscores. In
 * Docker, such a name keeps the underscores of the project and the service, as in `my_blog-web-1`.
 */
function spellingsOf<Query extends { name: string }>(query: Query): Query[] {
  const { name } = query;
  return name.includes("_") && /[_-]\d+$/.test(name)
    ? [query, { ...query, name: name.replace(/[_-]+/g, "-") }]
    : [query];
}

function slotsOf({ owner, slot, names, application }: NetworkMember): Slot[] {
  return [
    ...names.length > 0 ? [{ owner, slot, isExclusive: false }] : [],
    ...application !== "" ? [{ owner, slot, isExclusive: true }] : [],
  ];
}
