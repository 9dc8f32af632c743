import { allDone } from "../../lib/async.ts";
import type { RunCommand } from "../../lib/command.ts";
import { SharedRuns } from "../../lib/shared_runs.ts";
import { conntrack } from "../forwarding.ts";

const TIMEOUT_MS = 30_000;

/**
 * Deletes the conntrack entries of containers. Each call of `conntrack` makes the kernel walk its whole hash
 * table, even if the table is nearly empty. So containers that stop at the same time share one listing, and
 * no deletion runs for a container that has no entries.
 */
export class FlowRemoval {
  readonly #run: RunCommand;
  readonly #ipv4 = new SharedRuns(() => this.#list("ipv4"));
  readonly #ipv6 = new SharedRuns(() => this.#list("ipv6"));

  constructor(run: RunCommand) {
    this.#run = run;
  }

  /**
   * Deletes the conntrack entries of the connections from and to an IP address. The address must be in
   * canonical form, and must not get any new connections. With `keepsInbound`, deletes only the entries of
   * the connections from the address.
   */
  async remove(address: string, { keepsInbound = false } = {}): Promise<void> {
    const listed = await (address.includes(":") ? this.#ipv6 : this.#ipv4).run();
    const filters = [`--orig-src ${address}`, ...keepsInbound ? [] : [`--reply-src ${address}`]].filter((
      each,
    ) => listed?.has(each) ?? true);
    await allDone(filters.map((filter) => conntrack(this.#run, ["-D", ...filter.split(" ")])));
  }

  /**
   * Lists the conntrack table, and returns the filter options that match at least one entry. Returns
   * undefined if the listing is incomplete, for example because a large table exceeds the default output
   * limit.
   */
  async #list(family: string): Promise<Set<string> | undefined> {
    const request = { program: "conntrack", args: ["-L", "-f", family], timeoutMs: TIMEOUT_MS };
    const result = await this.#run(request).catch(() => undefined); // If listing the connections fails, ignore that. The `conntrack` call that deletes connections afterwards reports the same error.
    // conntrack ends with this summary, so a listing without it is incomplete.
    const count = /(\d+) flow entries have been shown/.exec(result?.stderr ?? "")?.[1];
    const flows = Array.from(result?.stdout.matchAll(/ src=(\S+) .*? src=(\S+) .*\n/g) ?? []);
    if (flows.length !== Number(count)) return undefined;
    return new Set(flows.flatMap(([, client, server]) => [`--orig-src ${client}`, `--reply-src ${server}`]));
  }
}
