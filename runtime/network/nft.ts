import { cannot, type RuntimeError } from "../lib/errors.ts";
import type { CommandRequest, CommandResult, RunCommand } from "../lib/command.ts";

const NFT_TIMEOUT_MS = 30_000;
/**
 * Timeout for the first nft change, in milliseconds. It is long because after a boot, the kernel loads a
 * module for each kind of rule, one by one.
 */
const FIRST_CHANGE_TIMEOUT_MS = 120_000;
/**
 * Maximum size of a listing by nft or conntrack, in bytes. This suffices for thousands of containers with
 * their own rules.
 */
export const MAX_LISTING_BYTES = 64 << 20;
/**
 * When nft crashes, the nft tables are checked to find the one that causes the crash. This is the maximum
 * number of tables to check.
 */
const MAX_SUSPECTS = 32;

/**
 * Changes and lists one nft table.
 *
 * If nft crashes, the thrown error names the table that causes the crash. This can be a table of another program: for any change,
 * nft reads the sets of all tables in the network namespace, and nft 1.0.6 crashes on some sets that nft 1.1.3 wrote.
 */
export class Nft {
  readonly family: "inet" | "ip" | "ip6" | "netdev";
  #hasChanged = false;

  constructor(readonly options: { table: string; family?: "ip" | "ip6" | "netdev"; run: RunCommand }) {
    this.family = options.family ?? "inet";
  }

  /** Runs an nft script as one transaction. Throws `failed`. */
  async change(script: string, signal?: AbortSignal): Promise<void> {
    const timeoutMs = this.#hasChanged ? NFT_TIMEOUT_MS : FIRST_CHANGE_TIMEOUT_MS;
    const result = await this.#run(["-f", "-"], { stdin: script, signal, timeoutMs });
    if (result.code !== 0) throw this.#error("change", await this.#reason(result));
    this.#hasChanged = true;
  }

  /** Lists the table or one of its chains; undefined if it does not exist. Throws `failed`. */
  async list(
    options: { chain?: string; hasCounters?: boolean; signal?: AbortSignal } = {},
  ): Promise<string | undefined> {
    const { chain, hasCounters, signal } = options;
    const { table } = this.options;
    const what = chain === undefined ? ["table", this.family, table] : ["chain", this.family, table, chain];
    const flags = [...hasCounters ? [] : ["--stateless"], "--numeric-protocol"];
    const result = await this.#run([...flags, "list", ...what], { signal });
    if (result.code === 0) return result.stdout;
    if (/No such file or directory/.test(result.stderr)) return undefined;
    throw this.#error("list", await this.#reason(result));
  }

  async #reason(result: CommandResult): Promise<string> {
    if (result.signal === undefined) return result.stderr.trim() || `nft exited with code ${result.code}`;
    const culprit = await this.#culprit();
    return `nft crashed (${result.signal})${
      culprit === undefined
        ? ""
        : ` on table "${culprit}", which another version of nft wrote: update nftables on this machine, or delete that table`
    }`;
  }

  /** Returns the table on which nft crashes, as `family name`. */
  async #culprit(): Promise<string | undefined> {
    const { stdout } = await this.#run(["list", "tables"]);
    const tables = [...stdout.matchAll(/^table (\w+) (\S+)$/gm)].slice(0, MAX_SUSPECTS);
    for (const [, family, name] of tables) {
      const { signal } = await this.#run(["--stateless", "list", "table", family, name]);
      if (signal !== undefined) return `${family} ${name}`;
    }
    return undefined;
  }

  #run(args: string[], options: Partial<CommandRequest> = {}): Promise<CommandResult> {
    return this.options.run({
      program: "nft",
      args,
      timeoutMs: NFT_TIMEOUT_MS,
      maxOutputBytes: MAX_LISTING_BYTES,
      ...options,
    });
  }

  #error(action: string, reason: string): RuntimeError {
    return cannot(`${action} nft table "${this.options.table}"`, "failed", reason);
  }
}
