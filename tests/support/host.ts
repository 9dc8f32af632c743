import { type CommandResult, type RunCommand, runCommand } from "../../runtime/lib/command.ts";
import type { WriteSysctl } from "../../runtime/network/routing.ts";

const COMMAND_TIMEOUT_MS = 60_000;
/**
 * Directories that agents on one machine would otherwise share: named network namespaces, and sockets and
 * state of shims and runc.
 */
const OWN_MOUNTS = ["/run/netns", "/run/containerd"];

/**
 * A network namespace for one test with only `lo`. Agents, containers, firewall rules and interfaces of a
 * test are inside, so the machine's network is not affected; files and processes are shared with the machine.
 *
 * @example
 * ```ts ignore
 * await using host = await TestHost.create();
 * await using outside = await TestHost.create();
 * await host.connect(outside, { address: "10.1.0.1", peerAddress: "10.1.0.2" });
 * const { stdout } = await host.run("ip", "-br", "address");
 * const agent = host.spawn("./hypercore", ["agent"]);
 * ```
 */
export class TestHost implements AsyncDisposable {
  readonly #children: Deno.ChildProcess[] = [];
  /** Process that keeps the host's mount namespace alive; absent without `ownMounts`. */
  #keeper?: Deno.ChildProcess;

  private constructor(readonly name: string) {}

  /**
   * With `ownMounts` the host has its own named network namespaces and runtime files of containerd, so that
   * several agents can run workloads with the same id on one machine. They exist as long as the host.
   */
  static async create(options: { ownMounts?: boolean } = {}): Promise<TestHost> {
    const host = new TestHost(`th-${crypto.randomUUID().slice(0, 8)}`);
    await must(
      runCommand({ program: "ip", args: ["netns", "add", host.name], timeoutMs: COMMAND_TIMEOUT_MS }),
    );
    try {
      await host.run("ip", "link", "set", "lo", "up");
      if (options.ownMounts) await host.#separateMounts();
    } catch (error) {
      await host[Symbol.asyncDispose]();
      throw error;
    }
    return host;
  }

  async #separateMounts(): Promise<void> {
    const script = OWN_MOUNTS.map((path) => `mkdir -p ${path} && mount -t tmpfs tmpfs ${path}`).join(" && ");
    this.#keeper = new Deno.Command("unshare", {
      args: ["--mount", "--propagation", "slave", "--", "sh", "-c", `${script} && echo ready && exec cat`],
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    const reader = this.#keeper.stdout.getReader();
    const { value } = await reader.read();
    await reader.cancel();
    if (value === undefined) throw new Error("cannot make a mount namespace");
  }

  get netnsPath(): string {
    return `/run/netns/${this.name}`;
  }

  /** Runs a program in this network. Throws if it fails. */
  run(program: string, ...args: string[]): Promise<CommandResult> {
    return must(this.runCommand({ program, args, timeoutMs: COMMAND_TIMEOUT_MS }));
  }

  /** The runtime's `runCommand` in this network. */
  readonly runCommand: RunCommand = (request) =>
    runCommand({ ...request, program: "nsenter", args: this.#entering(request.program, request.args) });

  /** The runtime's `writeSysctl` in this network. */
  readonly writeSysctl: WriteSysctl = async (name, value) => {
    const { stdout } = await this.run("sysctl", "-ne", `net/${name}`);
    if (stdout === "" || stdout.trim() === value) return false;
    await this.run("sysctl", "-q", "-w", `net/${name}=${value}`);
    return true;
  };

  /** Starts a program in this network; killed on dispose if it still runs. */
  spawn(program: string, args: readonly string[], options: Deno.CommandOptions = {}): Deno.ChildProcess {
    const child = new Deno.Command("nsenter", { ...options, args: this.#entering(program, args) }).spawn();
    this.#children.push(child);
    return child;
  }

  /**
   * Connects this host to another one by a veth pair with an address at each end. It becomes this host's
   * default route unless `isDefault` is false.
   */
  async connect(
    other: TestHost,
    options: { address: string; peerAddress: string; prefix?: number; isDefault?: boolean },
  ): Promise<{ interface: string; peerInterface: string }> {
    const [near, far] = [0, 1].map(() => `up${crypto.randomUUID().slice(0, 8)}`);
    // From outside, because a host with its own mounts does not know the other's name.
    const args = [
      "link",
      "add",
      near,
      "netns",
      this.name,
      "type",
      "veth",
      "peer",
      "name",
      far,
      "netns",
      other.name,
    ];
    await must(runCommand({ program: "ip", args, timeoutMs: COMMAND_TIMEOUT_MS }));
    const prefix = options.prefix ?? 24;
    for (
      const [host, face, address] of [
        [this, near, options.address],
        [other, far, options.peerAddress],
      ] as const
    ) {
      await host.run("ip", "address", "add", `${address}/${prefix}`, "dev", face);
      await host.run("ip", "link", "set", face, "up");
    }
    if (options.isDefault ?? true) {
      await this.run("ip", "route", "add", "default", "via", options.peerAddress);
    }
    return { interface: near, peerInterface: far };
  }

  /** Adds an IPv6 address of a /64 to each end of a link of {@linkcode connect}, and a default route unless `isDefault` is false. */
  async addIpv6(
    other: TestHost,
    link: {
      interface: string;
      peerInterface: string;
      address: string;
      peerAddress: string;
      isDefault?: boolean;
    },
  ): Promise<void> {
    // Forwarded packets wait for a link-local address, which the kernel's own is only after a second or two.
    const add = (face: string, address: string) =>
      `ip address add ${address}/64 dev ${face} nodad; ip address add fe80::${
        address.split(":").at(-1)
      }/64 dev ${face} nodad`;
    const route = link.isDefault ?? true ? `ip route add ::/0 via ${link.peerAddress}` : "";
    await other.run("sh", "-ec", add(link.peerInterface, link.peerAddress));
    await this.run("sh", "-ec", `${add(link.interface, link.address)}; ${route}`);
  }

  /**
   * Returns the names of the containers' network namespaces that are connected to this one; with `isAll` also those that agents
   * have prepared for their next containers.
   */
  async guestNetns({ isAll = false } = {}): Promise<string[]> {
    const { stdout } = await this.run("ip", "netns", "list-id");
    const names = [...stdout.matchAll(/\(iproute2 netns name: (hc-\S+)\)/g)].map(([, name]) => name);
    return names.filter((name) => isAll || !name.startsWith("hc-ready--"));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const child of this.#children) {
      kill(child);
      await child.status;
    }
    await this.#endTunnel();
    await this.endStorageDaemons();
    // Network namespaces that are mounted in a separate mount namespace are removed with it.
    const guests = this.#keeper === undefined ? await this.guestNetns({ isAll: true }) : [];
    if (this.#keeper !== undefined) {
      kill(this.#keeper);
      await this.#keeper.stdin.abort().catch(() => {}); // the process has ended
      await this.#keeper.status;
    }
    for (const name of [...guests, this.name]) {
      await runCommand({ program: "ip", args: ["netns", "delete", name], timeoutMs: COMMAND_TIMEOUT_MS });
    }
  }

  /**
   * Kills the daemons of mirrored volumes in this network, as a power cut does. Left behind, they would block each `sync` of the machine.
   * They must end before their mount namespace, whose last process waits for them when it unmounts.
   */
  async endStorageDaemons(): Promise<void> {
    const script = `for pid in $(ip netns pids "$0"); do
      read -r name </proc/$pid/comm || continue
      case $name in qemu-storage-da) ;; bash) grep -qzxE 'hypercore-(heartbeat|space-guard)' /proc/$pid/cmdline ;; *) false ;; esac &&
        kill -9 $pid && killed="$killed $pid"
    done
    for pid in $killed; do while [ -n "$(readlink /proc/$pid/task/*/ns/mnt)" ]; do sleep 0.01; done; done`;
    await runCommand({ program: "sh", args: ["-c", script, this.name], timeoutMs: COMMAND_TIMEOUT_MS });
  }

  /** Ends an agent's wireguard-go, which would keep the namespace alive, by deleting its interface. */
  async #endTunnel(): Promise<void> {
    const ip = (...args: string[]) =>
      runCommand({
        program: "ip",
        args: ["-n", this.name, "-brief", "link", ...args],
        timeoutMs: COMMAND_TIMEOUT_MS,
      });
    for (const name of (await ip("show", "type", "tun")).stdout.match(/^hc-\S+/gm) ?? []) {
      await ip("delete", name);
    }
  }

  #entering(program: string, args: readonly string[]): string[] {
    const mounts = this.#keeper === undefined ? [] : [`--mount=/proc/${this.#keeper.pid}/ns/mnt`];
    return [`--net=${this.netnsPath}`, ...mounts, "--", program, ...args];
  }
}

async function must(result: Promise<CommandResult>): Promise<CommandResult> {
  const { code, stdout, stderr } = await result;
  if (code !== 0) throw new Error(`exit code ${code}: ${stderr}${stdout}`);
  return await result;
}

function kill(child: Deno.ChildProcess): void {
  try {
    child.kill("SIGKILL");
  } catch (error) {
    // The process has already ended.
    if (!(error instanceof TypeError) && !(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/**
 * Removes from a listing of nft the sets that count packets. Their elements expire within seconds, or are deleted
 * when the agent next reads the traffic.
 */
export function withoutPacketRates(listing: string): string {
  return listing.replace(/^\tset (query_rates|flooding|rates6?|received|sent) \{[^]*?^\t\}/gm, "");
}
