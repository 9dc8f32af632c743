import { MIRROR_PORTS } from "../../runtime/mirror/requirements.ts";
import type { TestHost } from "./host.ts";

/** Round-trip times of the attempts of a count, milliseconds. Short ones avoid periodic traffic, and long ones outlast a busy machine's pauses. */
const COUNTING_MS = [5, 20, 5, 50, 20, 150, 50, 400];
const MAX_ATTEMPTS = 4 * COUNTING_MS.length;

/**
 * A relay in front of a host's TCP ports, which adds a precise round-trip time and counts serial round trips. Unlike `TestLan.slow`, it
 * ends TCP at both sides, so it hides slow start. It gets only connections that begin after its start, and ends them at its disposal.
 *
 * @example
 * ```ts ignore
 * await using relay = await DelayRelay.start(mirror.host, { client: mirror.primaryHost });
 * await holder.mount([mirror]);
 * assert.equal(await relay.countRoundTrips(commit, { expected: 2 }), 2);
 * ```
 */
export class DelayRelay implements AsyncDisposable {
  readonly #table = `relay_${crypto.randomUUID().slice(0, 8)}`;
  readonly #host: TestHost;
  readonly #process: Deno.ChildProcess;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;
  readonly #output: ReadableStreamDefaultReader<Uint8Array>;
  #roundTripMs = 0;

  private constructor(host: TestHost) {
    const program = new URL("./delay_relay_process.ts", import.meta.url).pathname;
    // The delay of a real link does not depend on the machine's load.
    const args = ["-n", "-15", Deno.execPath(), "run", "-A", "--no-config", "--no-check", program];
    this.#host = host;
    this.#process = host.spawn("nice", args, { stdin: "piped", stdout: "piped" });
    this.#input = this.#process.stdin.getWriter();
    this.#output = this.#process.stdout.getReader();
  }

  /** Starts without a delay, for connections from the IPv4 address `client`, which servers still see. The default ports are those of mirrors. */
  static async start(
    host: TestHost,
    { client, ports = MIRROR_PORTS }: { client: string; ports?: { first: number; last: number } },
  ): Promise<DelayRelay> {
    await using undo = new AsyncDisposableStack();
    const relay = undo.use(new DelayRelay(host)), port = await relay.#readNumber();
    const match = `tcp dport >= ${ports.first} tcp dport <= ${ports.last}`;
    await host.run(
      "nft",
      `table ip ${relay.#table} {
        chain to_relay { type nat hook prerouting priority -150; ip saddr ${client} ${match} redirect to :${port}; }
        chain to_server { type nat hook postrouting priority 50; oif lo ${match} snat to ${client}; }
      }`,
    );
    undo.move();
    return relay;
  }

  /** Sets the added round-trip time, of which each direction gets half. */
  async delay(roundTripMs: number): Promise<void> {
    await this.#exchange(this.#roundTripMs = roundTripMs);
  }

  /**
   * Returns the number of round trips that `work` makes one after another. A request counts as following each answer that was delivered
   * before it, so load and other traffic can only raise a count. `work` is therefore repeated with several delays until it needs at most
   * `expected`, and the lowest count is returned. `prepare` runs before each attempt, and is not counted.
   */
  async countRoundTrips(
    work: () => Promise<unknown>,
    { expected, prepare }: { expected: number; prepare?: () => Promise<unknown> },
  ): Promise<number> {
    let lowest = Infinity;
    for (let attempt = 0; attempt < MAX_ATTEMPTS && lowest > expected; attempt++) {
      await prepare?.();
      const before = await this.#exchange(COUNTING_MS[attempt % COUNTING_MS.length]);
      await work();
      lowest = Math.min(lowest, await this.#exchange(this.#roundTripMs) - before);
    }
    return lowest;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#host.run("nft", `add table ip ${this.#table}; delete table ip ${this.#table}`);
    await this.#input.close();
    await this.#output.cancel();
    await this.#process.status;
  }

  /** Sets the round-trip time, and returns the number of round trips so far. */
  async #exchange(roundTripMs: number): Promise<number> {
    await this.#input.write(new TextEncoder().encode(`${roundTripMs}\n`));
    return await this.#readNumber();
  }

  async #readNumber(): Promise<number> {
    let line = "";
    while (!line.endsWith("\n")) {
      const { value } = await this.#output.read();
      if (value === undefined) throw new Error("Cannot use the relay: its process has ended");
      line += new TextDecoder().decode(value);
    }
    return Number(line);
  }
}
