import { RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import type { RunCommand } from "../lib/command.ts";
import { VIRTUAL_NETWORK } from "./virtual_addresses.ts";

const TIMEOUT_MS = 30_000;
/**
 * nft table for detecting whether the kernel supports transparent proxying (TPROXY), which the relay needs. `nft --check` validates
 * the table without creating it.
 */
const PROBE = `table inet hypercore_probe {
  chain relay {
    type filter hook prerouting priority mangle; policy accept;
    meta l4proto tcp tproxy ip to 127.0.0.1:1 accept
  }
}
`;

/**
 * Manages the route through which the kernel delivers packets for virtual addresses to the relay. The relay accepts them with
 * transparent listeners (TPROXY), and forwards the connections to workloads on other nodes. The route exists only on machines that
 * relay connections.
 */
export class RelayRoute {
  readonly #options: { run: RunCommand; log: Log };
  #isPossible: boolean | undefined;

  constructor(options: { run: RunCommand; log: Log }) {
    this.#options = options;
  }

  /** Adds the route. Returns false if the kernel does not support transparent proxying (TPROXY); the reason is logged once. */
  async add(): Promise<boolean> {
    if (this.#isPossible === undefined) {
      const { code, stderr } = await this.#run("nft", ["--check", "-f", "-"], PROBE);
      this.#isPossible = code === 0;
      if (!this.#isPossible) {
        const reason = stderr.trim().split("\n")[0];
        this.#options.log.error("workloads cannot reach those of private networks on other nodes", {
          reason,
        });
      }
    }
    if (this.#isPossible) await this.restore();
    return this.#isPossible;
  }

  /** Restores the route if another program has removed it, and returns whether it did. Does nothing if the route was never added. */
  async restore(): Promise<boolean> {
    if (!this.#isPossible) return false;
    const { code, stderr } = await this.#run("ip", ["route", "add", "local", VIRTUAL_NETWORK, "dev", "lo"]);
    if (code === 0 || stderr.includes("File exists")) return code === 0;
    throw new RuntimeError("failed", `Cannot add route "${VIRTUAL_NETWORK}": ${stderr.trim()}`);
  }

  #run(program: string, args: readonly string[], stdin?: string) {
    return this.#options.run({ program, args, stdin, timeoutMs: TIMEOUT_MS });
  }
}
