import { fileNames } from "./records.ts";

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
  const leases: Lease[] = [];
  for (const name of await fileNames(dir)) {
    if (!/^\d+\.\d+\.\d+\.\d+$/.test(name)) continue;
    try {
      leases.push({ address: name, id: (await Deno.readTextFile(`${dir}/${name}`)).split(/\r?\n/, 1)[0] });
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
  return leases;
}

/**
 * Removes leases whose content was lost in a power failure, which host-local would keep forever. Keeps the addresses in `used`, for
 * which records still exist.
 */
export async function removeEmptyLeases(dir: string, used: readonly { address: string }[]): Promise<void> {
  const find = async () =>
    (await readLeases(dir)).filter(({ id, address }) =>
      /^\0*$/.test(id) && !used.some((each) => each.address === address)
    );
  if ((await find()).length === 0) return;
  // host-local holds this lock while it creates a lease, which is empty for a moment.
  using lock = await Deno.open(`${dir}/lock`, { write: true, create: true });
  if (!await lock.tryLock(true)) return;
  for (const { address } of await find()) await Deno.remove(`${dir}/${address}`);
}
