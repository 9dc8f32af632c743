import { allDone } from "../../lib/async.ts";
import type { RunCommand } from "../../lib/command.ts";
import { SharedRuns } from "../../lib/shared_runs.ts";
import { conntrack } from "../forwarding.ts";

const TIMEOUT_MS = 30_000;

/**
 * Deletes the conntrack entries of containers. Each call of `conntrack` makes the kernel walk its whole hash table, however empty. So
 * containers that end together share one listing, and nothing is deleted for those that it does not name.
 */
export class FlowRemoval {
  readonly #run: RunCommand;
  readonly #ipv4 = new SharedRuns(() => this.#list("ipv4"));
  readonly #ipv6 = new SharedRuns(() => this.#list("ipv6"));

  constructor(run: RunCommand) {
    this.#run = run;
  }

  /** Deletes the entries of the connections from and to an IP address in canonical form, which must not get any new ones. */
  async remove(address: string): Promise<void> {
    const listed = await (address.includes(":") ? this.#ipv6 : this.#ipv4).run();
    const filters = [`--orig-src ${address}`, `--reply-src ${address}`].filter((each) =>
      listed?.has(each) ?? true
    );
    await allDone(filters.map((filter) => conntrack(this.#run, ["-D", ...filter.split(" ")])));
  }

  /** Returns the filters that match any entry; undefined if unknown. The default limit of the output ends the listing of a large table. */
  async #list(family: string): Promise<Set<string> | undefined> {
    const request = { program: "conntrack", args: ["-L", "-f", family], timeoutMs: TIMEOUT_MS };
    const result = await this.#run(request).catch(() => undefined); // the deletion meets the same error
    // conntrack ends with this summary, so a listing without it is incomplete.
    const count = /(\d+) flow entries have been shown/.exec(result?.stderr ?? "")?.[1];
    const flows = Array.from(result?.stdout.matchAll(/ src=(\S+) .*? src=(\S+) .*\n/g) ?? []);
    if (flows.length !== Number(count)) return undefined;
    return new Set(flows.flatMap(([, client, server]) => [`--orig-src ${client}`, `--reply-src ${server}`]));
  }
}
