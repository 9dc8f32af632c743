import type { AgentConfig } from "../config.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { AddressBook, parseJson } from "./address_book.ts";

/** File in the data directory that contains the virtual addresses. */
const ADDRESSES_FILE = "virtual-addresses.json";
/**
 * File in the state directory that contains the search domains of each container. Like the containers, it does not survive a
 * reboot.
 */
const DOMAINS_FILE = "private-networks.json";

/** Files from which a restarted agent restores the virtual addresses and the search domains of running containers. */
export class NetworkFiles {
  readonly #addresses: string;
  readonly #containers: string;

  constructor({ dataDir, stateDir }: Pick<AgentConfig, "dataDir" | "stateDir">) {
    this.#addresses = `${dataDir}/${ADDRESSES_FILE}`;
    this.#containers = `${stateDir}/${DOMAINS_FILE}`;
  }

  async readAddresses(): Promise<AddressBook> {
    return new AddressBook(await readIfExists(this.#addresses));
  }

  async writeAddresses(book: AddressBook): Promise<void> {
    await writeAtomically(this.#addresses, book.serialise());
  }

  /** Returns the search domains of each container, by its IP address. Malformed entries are ignored. */
  async readSearchDomains(): Promise<Map<string, string[]>> {
    const containers = parseJson(await readIfExists(this.#containers) ?? "{}");
    return new Map(Object.entries(containers ?? {}).filter(([, domains]) => Array.isArray(domains)));
  }

  async writeSearchDomains(containers: ReadonlyMap<string, readonly string[]>): Promise<void> {
    await writeAtomically(this.#containers, JSON.stringify(Object.fromEntries(containers)));
  }
}
