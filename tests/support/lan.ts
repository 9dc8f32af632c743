import { KeyedLock } from "../../runtime/lib/locks.ts";
import { TestHost } from "./host.ts";
import type { WireOptions } from "./slow_wire.ts";

const NET = "10.77.0";
const TABLE = "lab";

/**
 * Hosts on one Ethernet, each with its own network, network namespaces and shims: `10.77.0.1`, `10.77.0.2`, …
 * Traffic between them can be cut in one or both directions and restored, and a host's link can be slowed
 * down.
 *
 * @example
 * ```ts ignore
 * await using lan = await TestLan.create(3);
 * await lan.cut([0], [1, 2]);
 * await lan.heal();
 * await lan.slow(1, { delayMs: 40, lossPercent: 1 });
 * ```
 */
export class TestLan implements AsyncDisposable {
  readonly #cables = new Map<number, Deno.ChildProcess>();
  readonly #hosts: TestHost[] = [];
  /** Hosts whose packets a host drops, all by index. */
  readonly #dropped = new Map<number, number[]>();
  /** Orders changes of the hosts and of their filters. */
  readonly #lock = new KeyedLock();

  private constructor(private readonly wire: TestHost) {}

  static async create(size: number): Promise<TestLan> {
    await using undo = new AsyncDisposableStack();
    const lan = undo.use(new TestLan(await TestHost.create()));
    await lan.wire.run("ip", "link", "add", "br0", "type", "bridge");
    await lan.wire.run("ip", "link", "set", "br0", "up");
    for (let i = 0; i < size; i++) await lan.#add(i);
    undo.move();
    return lan;
  }

  get hosts(): readonly TestHost[] {
    return this.#hosts;
  }

  /** Returns the address of a host by its index. */
  static address(i: number): string {
    return `${NET}.${i + 1}`;
  }

  /** Adds delay and packet loss to a host's link, in both directions. Another call replaces the values. */
  async slow(i: number, options: WireOptions): Promise<void> {
    const { wire } = this;
    const [port, far, near] = [`port${i}`, `far${i}`, `near${i}`];
    const before = this.#cables.get(i);
    if (before === undefined) {
      await wire.run("ip", "link", "add", far, "type", "veth", "peer", "name", near);
      await wire.run("ip", "link", "set", port, "nomaster");
      await wire.run("ip", "link", "set", near, "master", "br0", "up");
      await wire.run("ip", "link", "set", far, "up");
    } else {
      before.kill("SIGKILL");
      await before.status;
    }
    const program = new URL("./slow_wire.ts", import.meta.url).pathname;
    const args = ["run", "-A", "--no-config", "--no-check", program, port, far, JSON.stringify(options)];
    // The relay runs with a high priority, because the delay of a real link does not depend on the machine's
    // load.
    const cable = wire.spawn("nice", ["-n", "-15", Deno.execPath(), ...args], {
      stdin: "null",
      stdout: "piped",
      stderr: "inherit",
    });
    this.#cables.set(i, cable);
    const reader = cable.stdout.getReader();
    const { value } = await reader.read();
    await reader.cancel();
    if (value === undefined) throw new Error(`cannot make the cable of host ${i} a slow one`);
  }

  /** Limits the rate at which a host receives, such as `4mbit`, until the result is disposed. */
  async limitInput(i: number, rate: string): Promise<AsyncDisposable> {
    const tc = (verb: string, ...args: string[]) =>
      this.wire.run("tc", "qdisc", verb, "dev", `port${i}`, "root", ...args);
    await tc("add", "tbf", "rate", rate, "burst", "128k", "latency", "50ms");
    return { [Symbol.asyncDispose]: async () => void await tc("delete") };
  }

  /** Undoes {@linkcode slow}. */
  async restoreSpeed(i: number): Promise<void> {
    const cable = this.#cables.get(i)!;
    this.#cables.delete(i);
    cable.kill("SIGKILL");
    await cable.status;
    await this.wire.run("ip", "link", "set", `port${i}`, "master", "br0");
    await this.wire.run("ip", "link", "delete", `far${i}`);
  }

  /** Drops packets from `ones` to `others` and, unless `oneWay`, also back. Earlier cuts persist. */
  async cut(
    ones: readonly number[],
    others: readonly number[],
    options: { oneWay?: boolean } = {},
  ): Promise<void> {
    await this.#lock.run("", async () => {
      await Promise.all(others.map((other) => this.#drop(other, ones)));
      if (!options.oneWay) await Promise.all(ones.map((one) => this.#drop(one, others)));
    });
  }

  /** Ends all cuts. */
  async heal(): Promise<void> {
    await this.#lock.run("", async () => {
      this.#dropped.clear();
      await Promise.all(this.hosts.map(async (host) => {
        await host.run("nft", "add", "table", "inet", TABLE);
        await host.run("nft", "delete", "table", "inet", TABLE);
      }));
    });
  }

  /**
   * Disconnects hosts at the same moment, until {@linkcode plug} or {@linkcode replace}. Their own interfaces stay up. Cuts and their ends
   * wait for `next`, so it may kill every process on these hosts.
   */
  async unplug(hosts: readonly number[], next?: () => Promise<void>): Promise<void> {
    await this.#lock.run("", async () => {
      const stdin = hosts.map((i) => `link set port${i} nomaster\n`).join("");
      await this.wire.run("sh", "-c", 'printf %s "$0" | ip -batch -', stdin);
      await next?.();
    });
  }

  /** Undoes {@linkcode unplug}. */
  async plug(hosts: readonly number[]): Promise<void> {
    await this.#lock.run("", async () => {
      for (const i of hosts) await this.wire.run("ip", "link", "set", `port${i}`, "master", "br0");
    });
  }

  /** Replaces a host by a new one with its addresses, as a reboot does. Cuts persist. Not for a host with a slow link. */
  replace(i: number): Promise<TestHost> {
    return this.#lock.run("", async () => {
      await this.wire.run("ip", "link", "delete", `port${i}`);
      await this.#hosts[i][Symbol.asyncDispose]();
      return await this.#add(i);
    });
  }

  /** Writes all packets between the hosts to a file (pcap) until the result is disposed. */
  async capture(file: string): Promise<AsyncDisposable> {
    const args = ["-i", "br0", "-U", "-Z", "root", "-w", file];
    const options = { stdin: "null", stdout: "null", stderr: "piped" } as const;
    const tcpdump = this.wire.spawn("tcpdump", args, options);
    const reader = tcpdump.stderr.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; !text.includes("listening on");) {
      const { value } = await reader.read();
      if (value === undefined) throw new Error(`cannot capture packets: ${text}`);
      text += value;
    }
    return {
      async [Symbol.asyncDispose]() {
        tcpdump.kill("SIGTERM");
        await tcpdump.status;
        await reader.cancel();
      },
    };
  }

  async #add(i: number): Promise<TestHost> {
    const host = this.#hosts[i] = await TestHost.create({ ownMounts: true });
    const port = `port${i}`;
    const peer = ["name", "lan0", "address", `02:00:00:00:00:${i.toString(16)}`, "netns", host.name];
    await this.wire.run("ip", "link", "add", port, "type", "veth", "peer", ...peer);
    await this.wire.run("ip", "link", "set", port, "master", "br0", "up");
    if (this.#dropped.has(i)) await this.#drop(i, this.#dropped.get(i)!);
    await host.run("ip", "address", "add", `${TestLan.address(i)}/24`, "dev", "lan0");
    await host.run("ip", "link", "set", "lan0", "up");
    return host;
  }

  async #drop(at: number, from: readonly number[]): Promise<void> {
    this.#dropped.set(at, [...new Set([...this.#dropped.get(at) ?? [], ...from])]);
    const host = this.hosts[at];
    await host.run("nft", "add", "table", "inet", TABLE);
    await host.run(
      "nft",
      "add chain inet lab input { type filter hook input priority -300; policy accept; }",
    );
    const addresses = from.map((i) => TestLan.address(i)).join(", ");
    await host.run("nft", `add rule inet ${TABLE} input ip saddr { ${addresses} } drop`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using owned = new AsyncDisposableStack();
    for (const host of [this.wire, ...this.#hosts]) owned.use(host);
  }
}
