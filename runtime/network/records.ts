import { ignoreMissing, readIfExists } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import { IdRanges } from "../userns/id_ranges.ts";
import { type CniResult, type VethLink, vethLink } from "./cni.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import type { OpenedAddress } from "./egress/opened_addresses.ts";
import type { IsolatedContainer } from "./ruleset.ts";

/**
 * Persistent description of a container's network. After a restart, the agent uses it to restore the firewall rules or to remove
 * the network.
 */
export interface NetworkRecord {
  id: string;
  /**
   * Container id that was passed to the CNI plugins; `id` by default. It differs from `id` if the network was
   * created in advance, under a placeholder id.
   */
  cniId?: string;
  tap: boolean;
  /** Result of the last successful CNI operation ADD; absent before the first. */
  result?: CniResult;
  /** Whether the container's network was set up completely, with all CNI plugins succeeding. */
  complete: boolean;
  /** Network rules that restrict the container's connections. If absent, there are no restrictions. */
  rules?: NetworkRules;
  opened?: readonly OpenedAddress[];
  /** Whether the namespace has only its loopback interface. */
  isLoopbackOnly?: boolean;
  /** Maximum number of open connections. If absent, there is no limit. */
  connectionsLimit?: number;
  /** Host uid and gid of the container's root; absent without a user namespace. */
  firstHostId?: number;
  /** Name of the group of containers whose user namespaces share this range of host user ids. */
  idGroup?: string;
}

/**
 * Stores one JSON file per container network. The file is created before the network and removed after it, so
 * that no network lacks a file. Like host-local's leases, the files survive a reboot. They are not synced,
 * because a power failure also destroys the networks.
 */
export class NetworkRecords {
  #ranges: Promise<IdRanges> | undefined;
  /** Cache of container ids by address, from the last time that {@linkcode withAddress} read all records. */
  #holders = new Map<string | undefined, string>();

  constructor(readonly dir: string) {}

  async write(record: NetworkRecord): Promise<void> {
    await this.#file(record.id).write(record);
  }

  /**
   * Reads the stored description of a container's network. If the file is malformed, the network is reported
   * as partially created.
   */
  async read(id: string): Promise<NetworkRecord | undefined> {
    const record = await this.#file(id).read();
    return record === undefined ? undefined : { ...record, id };
  }

  #file(id: string): JsonFile<NetworkRecord> {
    const path = this.#path(id);
    const onDamage = () => ({ id, tap: false, complete: false });
    return new JsonFile<NetworkRecord>(path, { onDamage, draft: `${path}.tmp`, isVolatile: true });
  }

  async remove(id: string): Promise<void> {
    for (const path of [this.#path(id), `${this.#path(id)}.tmp`]) {
      await Deno.remove(path).catch(ignoreMissing);
    }
  }

  /**
   * Atomically renames the file that describes a container's network, so that the network belongs to the
   * container `to` instead of `from`.
   */
  async rename(from: string, to: string): Promise<void> {
    await Deno.rename(this.#path(from), this.#path(to));
  }

  async ids(): Promise<string[]> {
    const names = await fileNames(this.dir);
    return [...new Set(names.map((name) => /^(.+)\.json(\.tmp)?$/.exec(name)?.[1] ?? []).flat())];
  }

  /**
   * Calls `visit` with the id of each container that has a network record, one at a time. Lists the records
   * twice, so that a record that is renamed meanwhile is not missed. If calls fail, continues and then throws
   * the first error.
   */
  async forEachId(visit: (id: string) => Promise<void>): Promise<void> {
    const errors: unknown[] = [];
    const first = new Set(await this.ids());
    for (const id of first) await visit(id).catch((error) => errors.push(error));
    for (const id of new Set(await this.ids()).difference(first)) {
      await visit(id).catch((error) => errors.push(error));
    }
    if (errors.length > 0) throw errors[0];
  }

  /**
   * Returns the current container id of each network, keyed by the container id that was passed to the CNI
   * plugins. The two ids differ if the network was created in advance, under a placeholder id.
   */
  async owners(): Promise<Map<string, string>> {
    return new Map((await this.all()).map(({ id, cniId }) => [cniId ?? id, id]));
  }

  /** Returns the data that the nftables isolation rules need about each container that has an address. */
  async links(): Promise<IsolatedContainer[]> {
    return (await this.all()).flatMap((record) => isolatedContainer(record) ?? []);
  }

  /**
   * Returns the record of the container with an IPv4 address. Reads all records only if the address has moved
   * to another container since the last lookup.
   */
  async withAddress(address: string): Promise<NetworkRecord | undefined> {
    const id = this.#holders.get(address);
    const known = id === undefined ? undefined : await this.read(id);
    if (completeLink(known)?.address === address) return known;
    const all = new Map((await this.all()).map((record) => [completeLink(record)?.address, record]));
    this.#holders = new Map(all.entries().map(([each, { id }]) => [each, id]));
    return all.get(address);
  }

  /** Id ranges of all containers' user namespaces; undefined until {@linkcode idRanges} is called. */
  get knownRanges(): Promise<IdRanges> | undefined {
    return this.#ranges;
  }

  /**
   * Returns the id ranges of all containers' user namespaces. The first successful call reads them from the records and caches
   * them.
   */
  idRanges(): Promise<IdRanges> {
    return this.#ranges ??= this.#readRanges().catch((error) => {
      this.#ranges = undefined;
      throw error;
    });
  }

  async #readRanges(): Promise<IdRanges> {
    const ranges = new IdRanges();
    for (const { id, firstHostId, idGroup } of await this.all()) {
      if (firstHostId !== undefined) ranges.adopt(id, { firstHostId, group: idGroup });
    }
    return ranges;
  }

  async all(): Promise<NetworkRecord[]> {
    const records = await Promise.all((await this.ids()).map((id) => this.read(id)));
    return records.filter((record) => record !== undefined);
  }

  #path(id: string): string {
    return `${this.dir}/${id}.json`;
  }
}

/**
 * Returns the veth link of a container's network. Returns undefined unless the network was created
 * completely.
 */
export function completeLink(record: NetworkRecord | undefined): VethLink | undefined {
  return record?.complete && record.result ? vethLink(record.result) : undefined;
}

/** Returns a container's entry of the nft table; undefined if the record has no address. */
export function isolatedContainer(
  { result, rules, opened, connectionsLimit }: Partial<NetworkRecord>,
): IsolatedContainer | undefined {
  const link = result === undefined ? undefined : vethLink(result);
  if (link === undefined) return undefined;
  return {
    ...link,
    ...(rules !== undefined && { rules }),
    ...(opened !== undefined && { opened }),
    ...(connectionsLimit !== undefined && { connectionsLimit }),
  };
}

/** An address that the IPAM plugin host-local has assigned to a container. */
export interface Lease {
  id: string;
  address: string;
}

/**
 * Reads the leases of the IPAM plugin host-local for a network. Each lease is a file that is named after the address and contains
 * the container id.
 */
export async function readLeases(dir: string): Promise<Lease[]> {
  const addresses = (await fileNames(dir)).filter((name) => /^\d+\.\d+\.\d+\.\d+$/.test(name));
  const leases = await Promise.all(addresses.map(async (address) => {
    const id = await holderOf(`${dir}/${address}`);
    return id === undefined ? [] : [{ address, id }];
  }));
  return leases.flat();
}

/**
 * Frees an address as the plugin host-local would, which reads all leases for that. Returns false, and changes
 * nothing, if the address is not leased to this container.
 */
export async function removeLease(dir: string, { id, address }: Lease): Promise<boolean> {
  if (await holderOf(`${dir}/${address}`) !== id) return false;
  await Deno.remove(`${dir}/${address}`).catch(ignoreMissing);
  return true;
}

async function holderOf(leasePath: string): Promise<string | undefined> {
  return (await readIfExists(leasePath))?.split(/\r?\n/, 1)[0];
}

/**
 * Removes the IP address leases whose files were left empty by a power failure. The CNI plugin host-local
 * would keep those addresses reserved forever. Keeps the addresses that a container's network record still
 * uses.
 */
export async function removeEmptyLeases(dir: string, records: NetworkRecords): Promise<void> {
  const find = async () => (await readLeases(dir)).filter(({ id }) => /^\0*$/.test(id));
  if ((await find()).length === 0) return;
  // Take the lock of the CNI plugin host-local. The plugin holds it while it creates the file for an address
  // lease, so that a file that is still empty for this reason is not deleted.
  using lock = await Deno.open(`${dir}/lock`, { write: true, create: true });
  await lock.lock(true);
  const used = new Set((await records.links()).map(({ address }) => address));
  for (const { address } of await find()) if (!used.has(address)) await Deno.remove(`${dir}/${address}`);
}

/** Returns the names of the regular files in a directory; none if it is missing. */
export async function fileNames(dir: string): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(dir)).catch(ignoreMissing) ?? [];
  return entries.filter((entry) => entry.isFile).map((entry) => entry.name);
}
