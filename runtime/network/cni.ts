import type { RunCommand } from "../lib/command.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { findProgram } from "../lib/programs.ts";
import { CONTAINER_INTERFACE, newVethName } from "./interface_names.ts";
import { type AddressRange, addressRanges } from "./freed_addresses.ts";
import type { Subnet } from "./subnet.ts";

/** Version of the CNI specification; the first with CHECK, and the newest that Ubuntu 22.04's plugins support. */
const CNI_VERSION = "0.4.0";

/** Timeout of a CNI plugin, in milliseconds. It is long because host-local and iptables wait for locks. */
const CNI_PLUGIN_TIMEOUT_MS = 60_000;

/**
 * Grace period for a CNI plugin to finish after its call was canceled, in milliseconds. After that, the
 * plugin is killed. An immediate kill would leave child processes running, which could create network objects
 * after the operation DEL has cleaned up.
 */
const CNI_CANCELED_MS = 5_000;

/** Operation of a plugin (CNI specification 1.0.0, section 2). */
export type CniVerb = "ADD" | "DEL" | "CHECK";

/** Configuration of a CNI plugin without `cniVersion`, `name` and `prevResult`, which {@linkcode CniDriver} adds. */
export interface CniPlugin {
  type: string;
  [key: string]: unknown;
}

/** Result of ADD (CNI specification 1.0.0, section 5). */
export interface CniResult {
  cniVersion: string;
  interfaces?: { name: string; mac?: string; sandbox?: string }[];
  ips?: { address: string; gateway?: string; interface?: number }[];
  routes?: { dst: string; gw?: string }[];
  dns?: Record<string, unknown>;
}

/**
 * Replaces the path of the container's network namespace in the result of a CNI ADD. This is needed for
 * networks that were created in advance, whose namespace is renamed when a container takes it.
 */
export function inNetns(result: CniResult, netnsPath: string): CniResult {
  const interfaces = result.interfaces?.map((each) => each.sandbox ? { ...each, sandbox: netnsPath } : each);
  return { ...result, interfaces };
}

/** A call of a CNI plugin. */
export interface CniCall {
  verb: CniVerb;
  /** Name of the network; host-local stores its leases under this name. */
  network: string;
  plugin: CniPlugin;
  containerId: string;
  /** Path of the container's network namespace; empty for DEL if it no longer exists. */
  netnsPath: string;
  ifName: string;
  prevResult?: CniResult;
  /** Cancels the call. A running plugin has {@linkcode CNI_CANCELED_MS} to finish before it is killed. */
  signal?: AbortSignal;
}

/** Thrown if the IPAM plugin has no free address. Its code is `exhausted`. */
export class NoAddressError extends RuntimeError {}

/** Runs CNI plugins: passes the configuration on stdin and reads the result from stdout. */
export class CniDriver {
  constructor(
    readonly options: { cniPath: readonly string[]; run: RunCommand; canceledMs?: number },
  ) {}

  /**
   * Returns the path of the CNI plugin `type`. Throws `precondition` if none of the directories in `cniPath`
   * has it.
   */
  find(type: string): string {
    const path = findProgram(type, this.options.cniPath);
    if (path !== undefined) return path;
    const reason = `it is not in ${
      this.options.cniPath.join(", ") || "an empty CNI path"
    }; install the package containernetworking-plugins`;
    throw cannot(`find CNI plugin "${type}"`, "precondition", reason);
  }

  /** Throws `precondition` with the remedy unless a plugin is installed and supports {@linkcode CNI_VERSION}. */
  async checkVersion(type: string, signal?: AbortSignal): Promise<void> {
    const program = this.find(type);
    const stdin = JSON.stringify({ cniVersion: CNI_VERSION });
    const request = { program, args: [], env: { CNI_COMMAND: "VERSION" }, stdin, signal };
    const { stdout } = await this.options.run({ ...request, timeoutMs: CNI_PLUGIN_TIMEOUT_MS });
    const supported = /"supportedVersions":\s*\[([^\]]*)\]/.exec(stdout)?.[1];
    if (supported?.includes(`"${CNI_VERSION}"`)) return;
    throw new RuntimeError(
      "precondition",
      supported === undefined
        ? `the CNI plugin ${program} does not run; reinstall the package containernetworking-plugins`
        : `the CNI plugin ${program} does not support version ${CNI_VERSION} of CNI; ` +
          "upgrade the package containernetworking-plugins",
    );
  }

  /** Calls a plugin. Returns the result of an ADD, and undefined for other operations. Throws {@linkcode RuntimeError}. */
  async call(call: CniCall): Promise<CniResult | undefined> {
    const { verb, plugin, containerId } = call;
    const path = this.find(plugin.type);
    if (call.signal?.aborted) {
      throw cannot(`${verb} network of "${containerId}"`, "canceled", "canceled", {
        cause: call.signal.reason,
      });
    }
    const config = { cniVersion: CNI_VERSION, name: call.network, ...plugin, prevResult: call.prevResult };
    using late = new LateSignal(call.signal, this.options.canceledMs ?? CNI_CANCELED_MS);
    const { code, stdout, stderr } = await this.options.run({
      program: path,
      args: [],
      env: {
        CNI_COMMAND: verb,
        CNI_CONTAINERID: containerId,
        CNI_NETNS: call.netnsPath,
        CNI_IFNAME: call.ifName,
        CNI_PATH: this.options.cniPath.join(":"),
      },
      stdin: JSON.stringify(config),
      timeoutMs: CNI_PLUGIN_TIMEOUT_MS,
      signal: late.signal,
    });
    if (code !== 0) throw pluginError(call, stdout.trim() || stderr.trim() || `exit code ${code}`);
    return verb === "ADD" ? parseResult(call, stdout) : undefined;
  }
}

function pluginError(call: CniCall, output: string): RuntimeError {
  let reason = output.slice(0, MAX_REASON_LENGTH);
  try {
    const { msg, details } = JSON.parse(output);
    if (typeof msg === "string") reason = details ? `${msg}: ${details}` : msg;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
  }
  const action = `${call.verb} network of "${call.containerId}"`;
  const text = `CNI plugin ${call.plugin.type}: ${reason}`;
  return /no IP addresses available/.test(reason)
    ? new NoAddressError("exhausted", text, { action })
    : cannot(action, "failed", text);
}

const MAX_REASON_LENGTH = 2000;

function parseResult(call: CniCall, stdout: string): CniResult {
  try {
    const result = JSON.parse(stdout);
    if (typeof result === "object" && result !== null && !Array.isArray(result)) return result as CniResult;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
  }
  throw pluginError(call, `its result is not a JSON object: ${stdout}`);
}

/** A signal that aborts `delayMs` after `source`. Disposal cancels the delayed abort. */
class LateSignal implements Disposable {
  readonly #controller = new AbortController();
  readonly #source: AbortSignal | undefined;
  readonly #delayMs: number;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(source: AbortSignal | undefined, delayMs: number) {
    this.#source = source;
    this.#delayMs = delayMs;
    source?.addEventListener("abort", this.#arm, { once: true });
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
    this.#source?.removeEventListener("abort", this.#arm);
  }

  readonly #arm = () => {
    this.#timer = setTimeout(() => this.#controller.abort(this.#source?.reason), this.#delayMs);
  };
}

/** Name of the CNI network, and of the directory in which the IPAM plugin host-local stores its leases. */
export const NETWORK_NAME = "hypercore";

/**
 * Returns the only CNI plugin of a container's network. The plugin leases an address, and stores the leases
 * in `ipamDir`. The agent creates the veth pair itself, because the plugin ptp cannot choose its name.
 *
 * There are no plugins for masquerading and forwarding. Firewall rules for the whole subnet do both: they are
 * faster, stay correct if a network namespace disappears, and can be restored all at once.
 */
export function ipamPlugin(
  { subnet, ipamDir, ranges = addressRanges(subnet.cidr) }: {
    subnet: Subnet;
    ipamDir: string;
    ranges?: AddressRange[];
  },
): CniPlugin {
  return {
    type: "host-local",
    ipam: {
      type: "host-local",
      ranges: [ranges.map((range) => ({ ...range, gateway: subnet.gateway }))],
      routes: [{ dst: "0.0.0.0/0" }],
      dataDir: ipamDir,
    },
  };
}

/** Adds a veth pair with a new name to the result of the IPAM plugin. */
export function withInterfaces(lease: CniResult, netnsPath: string): CniResult {
  const interfaces = [{ name: newVethName() }, { name: CONTAINER_INTERFACE, sandbox: netnsPath }];
  return { ...lease, interfaces, ips: lease.ips?.map((ip) => ({ ...ip, interface: 1 })) };
}

/** Network link of a container: its address, its gateway, and the host's end of its veth pair. */
export interface VethLink {
  address: string;
  gateway: string;
  hostInterface: string;
}

/**
 * Returns a container's address and interface from the result of the CNI operation ADD; undefined if a value is missing or
 * malformed.
 */
export function vethLink(result: CniResult): VethLink | undefined {
  const ip = result.ips?.find((ip) => IPV4_CIDR.test(ip.address));
  const host = result.interfaces?.find((face) => !face.sandbox);
  if (ip?.gateway === undefined || host === undefined || !INTERFACE_NAME.test(host.name)) return undefined;
  return { address: ip.address.split("/")[0], gateway: ip.gateway, hostInterface: host.name };
}

const IPV4_CIDR = /^\d{1,3}(\.\d{1,3}){3}\/\d{1,2}$/;
/** Matches valid interface names: at most 15 bytes (kernel limit), without characters that need quoting. */
const INTERFACE_NAME = /^[A-Za-z0-9_.-]{1,15}$/;
