import assert from "node:assert/strict";
import { TestHost, withoutPacketRates } from "../../tests/support/host.ts";
import { silentLog } from "../lib/log.ts";
import { MountCalls } from "../userns/mount_calls.ts";
import { type ContainerNetworks, containerNetworks, type ContainerNetworksOptions } from "./mod.ts";

const CNI_PATH = ["/usr/lib/cni"];
/** Subnet of the test containers. */
export const SUBNET = "192.168.127.0/24";
/** Address of a simulated machine outside the test host. */
export const OUTSIDE = "10.91.0.2";
/** IPv6 addresses of the test host and of the simulated outside machine, after {@linkcode Site.addIpv6}. */
export const NODE_IPV6 = "2001:db8:91::1", OUTSIDE_IPV6 = "2001:db8:91::2";
/** Address of the metadata services of cloud providers. In the tests, the simulated machine outside the host has this address. */
export const METADATA = "169.254.169.254";

/** Result of {@linkcode Site.traces} if no network resources of containers remain. */
export const NOTHING = { veths: 0, netns: 0, leases: [], records: [], rules: [], elements: 0 };

/**
 * A test host with container networks, connected to a simulated machine outside it. That machine also has the cloud metadata
 * address.
 */
export class Site implements AsyncDisposable {
  readonly #mounts = new MountCalls();

  private constructor(
    readonly host: TestHost,
    readonly outside: TestHost,
    readonly dir: string,
    readonly suffix: string,
    /** Names of the interfaces between the host and the outside. */
    readonly uplink: { interface: string; peerInterface: string },
  ) {}

  static async create(): Promise<Site> {
    const host = await TestHost.create();
    const outside = await TestHost.create();
    const uplink = await host.connect(outside, { address: "10.91.0.1", peerAddress: OUTSIDE });
    await outside.run("ip", "address", "add", `${METADATA}/32`, "dev", uplink.peerInterface);
    const dir = await Deno.makeTempDir({ prefix: "hc-net-" });
    return new Site(host, outside, dir, crypto.randomUUID().slice(0, 8), uplink);
  }

  /**
   * Assigns IPv6 addresses to the test's host and outside network namespaces, and gives the host an IPv6
   * default route.
   */
  async addIpv6(): Promise<void> {
    await this.host.addIpv6(this.outside, { ...this.uplink, address: NODE_IPV6, peerAddress: OUTSIDE_IPV6 });
  }

  /**
   * Resets the connections with a subnet. Runs in a separate process, because the raw socket must be in the
   * node's network namespace.
   */
  async resetConnections(cidr: string): Promise<void> {
    const reset = `import { resetConnections } from "${import.meta.resolve("./resets.ts")}";
      import { ManagedTable } from "${import.meta.resolve("./tables.ts")}";
      import { runCommand as run } from "${import.meta.resolve("../lib/command.ts")}";
      await resetConnections("${cidr}", { run, table: new ManagedTable({ table: "resets", run }) });`;
    await this.host.run(Deno.execPath(), "eval", reset);
  }

  networks(
    options: Partial<
      Pick<ContainerNetworksOptions, "run" | "writeSysctl" | "cniPath" | "subnet" | "furtherSubnets" | "log">
    > = {},
  ): ContainerNetworks {
    return containerNetworks({
      dataDir: this.dir,
      subnet: SUBNET,
      cniPath: CNI_PATH,
      mounts: this.#mounts,
      log: silentLog,
      run: this.host.runCommand,
      writeSysctl: this.host.writeSysctl,
      ...options,
    });
  }

  /**
   * Returns a container id with a suffix that is unique to this test. It prevents conflicts between concurrent tests, which share
   * the machine's directory of network namespaces.
   */
  id(name: string): string {
    return `${name}-${this.suffix}`;
  }

  /**
   * Returns the network resources of containers that exist on the host: interfaces, namespaces, IP leases, records and firewall
   * rules, except for the rules of the whole subnet.
   */
  async traces(): Promise<Record<string, unknown>> {
    const files = async (dir: string) => {
      try {
        return (await Array.fromAsync(Deno.readDir(dir))).map((entry) => entry.name)
          .filter((name) => /^\d+\.|json/.test(name));
      } catch (error) {
        if (error instanceof Deno.errors.NotFound) return [];
        throw error;
      }
    };
    const rules = (await this.host.run("iptables-save")).stdout.split("\n");
    const table = withoutPacketRates((await this.host.run("nft", "list", "ruleset")).stdout);
    return {
      veths:
        (await this.host.run("ip", "-o", "link")).stdout.split("\n").filter((line) => /: hc-v/.test(line))
          .length,
      netns: (await this.host.guestNetns({ isAll: true })).length,
      leases: await files(`${this.dir}/network/ipam/hypercore`),
      records: await files(`${this.dir}/network/records`),
      rules: rules.filter((line) => line.includes("192.168.127.") && !line.includes(SUBNET)),
      elements: [...table.matchAll(/"hc-v[^"*]+"/g)].length,
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.host[Symbol.asyncDispose]();
    await this.outside[Symbol.asyncDispose]();
    await Deno.remove(this.dir, { recursive: true });
  }
}

/** Connect timeout for addresses that should be unreachable, in seconds. */
const BRIEF_S = 0.7;
/** Timeout for requests that should succeed, in seconds. It is long because the machine may be busy. */
const PATIENT_S = 60;

/** An HTTP server and a description for error messages. */
export interface Target {
  host: string;
  /** TCP port of the server; 8080 by default. */
  port?: number;
  /** Description of the connection for the error message. */
  what?: string;
}

/** Asserts that a client in a network namespace reaches an HTTP server. */
export async function assertReaches(netns: string, target: Target): Promise<void> {
  assert.equal(await answers(netns, target, PATIENT_S), true, target.what ?? target.host);
}

/** Asserts that a client in a network namespace cannot reach an HTTP server. */
export async function assertCutOff(netns: string, target: Target): Promise<void> {
  assert.equal(await answers(netns, target, BRIEF_S), false, target.what ?? target.host);
}

/**
 * Returns whether an HTTP server responds. `connectS` is the timeout for establishing the connection, in
 * seconds.
 */
async function answers(netns: string, { host, port = 8080 }: Target, connectS: number): Promise<boolean> {
  const seconds = ["--connect-timeout", String(connectS), "-m", String(PATIENT_S)];
  const args = [`--net=${netns}`, "curl", "-sg", ...seconds, `http://${host}:${port}/`];
  return (await new Deno.Command("nsenter", { args, stdout: "null", stderr: "null" }).output()).code === 0;
}

/** Starts an HTTP server on every address of a network namespace; it responds with the client's address. */
export async function serve(netns: string, port = 8080): Promise<AsyncDisposable> {
  const script = `Deno.serve({ hostname: '::', port: ${port}, onListen: () => console.log('up') }, ` +
    "(_request, info) => new Response(info.remoteAddr.hostname))";
  const child = new Deno.Command("nsenter", {
    args: [`--net=${netns}`, Deno.execPath(), "eval", "--no-lock", "--no-config", script],
    stdout: "piped",
    stderr: "null",
  }).spawn();
  const reader = child.stdout.getReader();
  const { done } = await reader.read();
  assert.equal(done, false, "the test's HTTP server must start");
  return {
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await child.status;
      await reader.cancel();
    },
  };
}
