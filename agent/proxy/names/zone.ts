import type { NetworkMember } from "./member.ts";
import { AddressBook, type BookOptions, type Slot } from "./address_book.ts";
import { SEARCH_DOMAIN, workloadNames } from "../dns/message.ts";
import { type Caller, prefer, readiest, receivers, targetOf } from "./receivers.ts";

/** Prefix with which a name stands for the real addresses of its replicas, as in Docker Swarm. */
const TASKS = "tasks.";

/** A virtual address, and that of the container to which it leads. */
interface DnatTarget {
  address: string;
  container: string;
}

/** A member's container on this node. */
export interface Client {
  member: NetworkMember;
  address: string;
}

/** The names and virtual addresses that the workloads with one set of private networks see. */
export class Zone {
  readonly book: AddressBook;
  readonly #byOwner: ReadonlyMap<string, NetworkMember[]>;
  /** Members by their ids and default host names. During an update, a replica and its successor have the same host name. */
  readonly #byHost = new Map<string, NetworkMember[]>();
  readonly #byName = new Map<string, NetworkMember[]>();
  readonly #byAddress = new Map<string, NetworkMember>();
  readonly #members: ReadonlySet<NetworkMember>;
  /** Results of {@linkcode targets}, by caller. */
  readonly #targets = new Map<string, readonly DnatTarget[]>();

  /** `members` are those of all the networks. */
  constructor(members: ReadonlySet<NetworkMember>, book?: BookOptions) {
    this.#members = members;
    const oldestFirst = [...members].sort((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1));
    const applications = new Set(oldestFirst.map(({ application }) => application));
    this.book = new AddressBook(oldestFirst.flatMap(slotsOf), book);
    this.#byOwner = Map.groupBy(oldestFirst, ({ owner }) => owner);
    for (const member of oldestFirst) {
      for (const host of new Set([member.id, member.hostname ?? member.id])) {
        this.#byHost.set(host, [...this.#byHost.get(host) ?? [], member]);
      }
      for (const { address } of member.copies) this.#byAddress.set(address, member);
      for (const name of namesOf(member)) {
        // Nobody else may get the connections to `SERVICE.APPLICATION`.
        const last = name.slice(name.lastIndexOf(".") + 1);
        if (last !== name && last !== member.application && applications.has(last)) continue;
        if (!this.#byName.has(name)) this.#byName.set(name, []);
        this.#byName.get(name)!.push(member);
      }
    }
  }

  /** Reports whether the zone was made of the very same objects. */
  consistsOf(members: ReadonlySet<NetworkMember>): boolean {
    return members.size === this.#members.size && members.isSubsetOf(this.#members);
  }

  /**
   * Returns the addresses of a lower-case name, which include the client's real address if the name is its own. Returns undefined if no
   * member has the name.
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

  /** Returns the names of a real or virtual address; undefined if no member has it. */
  names(address: string): string[] | undefined {
    const slot = this.book.slotAt(address);
    if (slot !== undefined) {
      const member = this.#byOwner.get(slot.owner)?.at(-1);
      return member && (slot.isExclusive ? [replicaName({ ...member, ...slot })] : member.names.slice(0, 1));
    }
    const member = this.#byAddress.get(address);
    if (member === undefined) return undefined;
    const names = namesOf(member).filter((name) => this.#byName.get(name)?.includes(member));
    // Servers check that the name leads back to the address, so no other member may have it. glibc takes the first name, musl the last.
    const { id, hostname = id } = member;
    const host = this.#byHost.get(hostname)!.length === 1 ? hostname : id;
    return [host, ...names, `${host}.${SEARCH_DOMAIN}`];
  }

  /** Returns where the virtual addresses lead for a caller. Omits those behind which nothing runs. */
  targets(caller: Caller): readonly DnatTarget[] {
    const key = `${caller.application} ${caller.revision} ${caller.role}`;
    if (!this.#targets.has(key)) this.#targets.set(key, this.#findTargets(caller));
    return this.#targets.get(key)!;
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

  /** Returns the members that have a name. If several applications have it, the oldest of the readiest keeps it. */
  #holders(name: string, isInCircle: (member: NetworkMember) => boolean): NetworkMember[] {
    const holders = this.#byName.get(name)?.filter(isInCircle) ?? [];
    const [first] = readiest(holders);
    return holders.filter((member) => areRelated(member, first));
  }

  #virtualAddresses(client: Client, { name, holders }: { name: string; holders: NetworkMember[] }): string[] {
    // Of several services with one alias, those that would refuse connections are left out.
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

/** Returns the member to which a host name leads, of those that have it, oldest first. The caller's own application comes first. */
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

/** In Docker, the name of a replica has the underscores of its project and service, as in `my_blog-web-1`. */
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
