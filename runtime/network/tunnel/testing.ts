import type { TestHost } from "../../../tests/support/host.ts";
import { cString, libc } from "../../deno/c_library.ts";
import { silentLog } from "../../lib/log.ts";
import { ManagedTable } from "../tables.ts";
import type { TunnelPeer, TunnelPlan } from "./contract.ts";
import { KernelTunnel, type KernelTunnelOptions } from "./mod.ts";

/** The end of a tunnel on a test host. The end with the number `n` has the subnet 10.48.n.0/24. */
export class TestEnd implements AsyncDisposable {
  /** The lines of all commands that have changed the tunnel since the last {@linkcode set}. */
  changes: string[] = [];
  tunnel = this.#open({});

  private constructor(readonly machine: TestHost, public plan: TunnelPlan, readonly publicKey: string) {}

  static async create(machine: TestHost, { n, ...given }: { n: number } & Pick<TunnelPlan, "kind" | "host">) {
    const keys = await machine.run("sh", "-c", "key=$(wg genkey); echo $key; echo $key | wg pubkey");
    const [privateKey, publicKey] = keys.stdout.split("\n");
    const plan = { gateway: `10.48.${n}.1`, port: 7947 + n, isBehindNat: false, privateKey, ...given };
    return new TestEnd(machine, { ...plan, reserved: [`10.48.${3 - n}.0/24`], peers: [] }, publicKey);
  }

  get peer(): TunnelPeer {
    const { gateway, host, port } = this.plan;
    return { subnet: gateway.replace(/1$/, "0/24"), host, port, publicKey: this.publicKey };
  }

  /** Changes the tunnel's configuration (its plan). Throws if the tunnel then reports a failure. */
  async set(change: Partial<TunnelPlan> = {}): Promise<void> {
    this.changes = [];
    await this.#inside(() => this.tunnel.set(this.plan = { ...this.plan, ...change }));
    if (this.tunnel.failure !== undefined) throw new Error(this.tunnel.failure);
  }

  /** Simulates a restart of the agent, which loses all state that is not in the kernel. */
  async restart(options: Partial<KernelTunnelOptions> = {}): Promise<void> {
    await this.tunnel[Symbol.asyncDispose]();
    this.tunnel = this.#open(options);
  }

  /** Returns the largest of the packet sizes that reaches another end of the tunnel, or 0. */
  echo({ plan }: TestEnd, sizes = [this.tunnel.mtu ?? 576]): Promise<number> {
    const { signal } = new AbortController();
    return this.#inside(() => this.tunnel.echo(plan.gateway, { sizes, signal })).catch(() => 0);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.tunnel[Symbol.asyncDispose]();
  }

  #open(options: Partial<KernelTunnelOptions>): KernelTunnel {
    const run: TestHost["runCommand"] = (request) => {
      if (request.program !== "nft") this.changes.push(...request.stdin?.trim().split("\n") ?? []);
      return this.machine.runCommand(request);
    };
    return new KernelTunnel({
      table: new ManagedTable({ table: "tunnel_test", run }),
      run,
      log: silentLog,
      ...options,
    });
  }

  /**
   * Calls a function in the test host's network namespace. Sockets that the function opens synchronously stay
   * in that namespace.
   */
  #inside<T>(call: () => T): T {
    using stack = new DisposableStack();
    const { open, setns, close } = libc;
    const O_CLOEXEC = 0o2000000;
    const [home, inside] = ["/proc/thread-self/ns/net", this.machine.netnsPath]
      .map((path) => stack.adopt(open(cString(path), O_CLOEXEC), close));
    if (setns(inside, 0) !== 0) throw new Error(`cannot enter ${this.machine.name}`);
    stack.defer(() => setns(home, 0));
    return call();
  }
}
