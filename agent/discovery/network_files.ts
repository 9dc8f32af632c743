import type { AgentConfig } from "../config.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { AddressBook, parseJson } from "./address_book.ts";

/** File in the data directory that contains the virtual addresses. */
const ADDRESSES_FILE = "virtual-addresses.json";
/**
 * File in the state directory that contains the search domains of each container. Like the containers, it does not survive a
 * reboot.
 */
const GUESTS_FILE = "private-networks.json";

/** Files from which a restarted agent restores the virtual addresses and the search domains of running containers. */
export class NetworkFiles {
  readonly #addresses: string;
  readonly #guests: string;

  constructor({ dataDir, stateDir }: Pick<AgentConfig, "dataDir" | "stateDir">) {
    this.#addresses = `${dataDir}/${ADDRESSES_FILE}`;
    this.#guests = `${stateDir}/${GUESTS_FILE}`;
  }

  async readAddresses(): Promise<AddressBook> {
    return new AddressBook(await readIfExists(this.#addresses));
  }

  async writeAddresses(book: AddressBook): Promise<void> {
    await writeAtomically(this.#addresses, book.serialise());
  }

  /** Returns the search domains of each container, by its IP address. Malformed entries are ignored. */
  async readGuests(): Promise<Map<string, string[]>> {
    const guests = parseJson(await readIfExists(this.#guests) ?? "{}");
    return new Map(Object.entries(guests ?? {}).filter(([, domains]) => Array.isArray(domains)));
  }

  async writeGuests(guests: ReadonlyMap<string, readonly string[]>): Promise<void> {
    await writeAtomically(this.#guests, JSON.stringify(Object.fromEntries(guests)));
  }
}
