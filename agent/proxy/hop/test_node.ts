import assert from "node:assert/strict";
import { freePort } from "../../../tests/support/free_port.ts";
import {
  type HopSettings,
  openProxy,
  type PeerUpstream,
  type ProxyOptions,
  type ReplaceableProxy,
  type SiteSettings,
} from "../mod.ts";
import { recordingLog, siteSettingsIn } from "../testing/support.ts";
import type { LocalUpstream, Route, StaleRoute, Upstream } from "../types.ts";
import { HOP_SERVER_NAME } from "./protocol.ts";

/** Cluster key of test nodes. */
export const HOP_KEY = "00".repeat(32);
/** Ids of the nodes that every test node accepts as members. All of them share one certificate. */
const MEMBERS = ["node", "a", "b", "c", "one", "two", "near", "far", "me", "dead", "hung"];
let sharedCertificate: ReturnType<typeof makeNodeCertificate> | undefined;

/** Creates a node certificate, PEM. */
export async function makeNodeCertificate(): Promise<{ cert: string; key: string }> {
  const { success, stdout, stderr } = await new Deno.Command("openssl", {
    args: [
      ..."req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=node".split(
        " ",
      ),
      ...[
        "-addext",
        `subjectAltName=DNS:${HOP_SERVER_NAME}`,
        "-addext",
        "basicConstraints=critical,CA:FALSE",
      ],
      ...["-keyout", "-", "-out", "-"],
    ],
  }).output();
  if (!success) throw new Error(`Cannot make a certificate: ${new TextDecoder().decode(stderr)}`);
  const text = new TextDecoder().decode(stdout);
  const part = (what: string) =>
    new RegExp(`-----BEGIN ${what}-----[^]*-----END ${what}-----\n`).exec(text)![0];
  return { cert: part("CERTIFICATE"), key: part("PRIVATE KEY") };
}

export interface TestNodeOptions extends Partial<ProxyOptions>, SiteSettings {
  node?: string;
  /** Loopback address of the node. Each node in a test needs a different address. */
  address?: string;
  /** Host port of the workload; the same on all nodes. */
  port?: number;
  /** Whether the node starts without an identity, so that the test can set it later. */
  alone?: boolean;
}

/** Simulated node: runs only a proxy, which exchanges requests with the proxies of other test nodes. */
export class TestNode implements AsyncDisposable {
  #disposed = false;

  private constructor(
    readonly proxy: ReplaceableProxy,
    readonly identity: HopSettings,
    /** Host port of the workloads. */
    readonly port: number,
    /** The outdated routes that this test node's proxy has reported through `onStale`. */
    readonly stale: readonly StaleRoute[],
  ) {}

  static async open(options: TestNodeOptions = {}): Promise<TestNode> {
    const { node = "node", address = "127.0.0.1", port = freePort(), alone = false, ...rest } = options;
    assert(MEMBERS.includes(node), `add "${node}" to MEMBERS`);
    const stale: StaleRoute[] = [];
    const proxy = await openProxy({
      bindHosts: [address],
      workers: 1,
      log: recordingLog(),
      onStale: (route) => stale.push(route),
      ...rest,
      limits: { shutdownGraceMs: 200, staleRouteWaitMs: 0, switchWaitMs: 0, ...rest.limits },
    });
    await proxy.setSiteSettings(siteSettingsIn(rest));
    const certificate = await (sharedCertificate ??= makeNodeCertificate());
    const members = Object.fromEntries(MEMBERS.map((id) => [id, certificate.cert]));
    const identity = { node, certificate, keys: [HOP_KEY], members, bindHosts: [address], port: freePort() };
    if (!alone) await proxy.setHop(identity);
    return new TestNode(proxy, identity, port, stale);
  }

  /**
   * Replaces the gossip keys with which this test node authenticates other nodes' proxies, as is done in a
   * cluster whose nodes are not enrolled individually.
   */
  async setKeys(keys: string[]): Promise<void> {
    await this.proxy.setHop({ ...this.identity, keys });
  }

  /** Replaces the certificates of the members. */
  async setMembers(members: HopSettings["members"]): Promise<void> {
    await this.proxy.setHop({ ...this.identity, members });
  }

  /** Returns this node as an upstream in other nodes' route tables. */
  asUpstream(changes: Partial<PeerUpstream> = {}): PeerUpstream {
    const { node, port, bindHosts: [hostname] } = this.identity;
    return { kind: "peer", node, hostname, port, ...changes };
  }

  /** Sets the node's only route: the workload `app` on these upstreams. */
  async serve(upstream: Upstream, ...fallbacks: Upstream[]): Promise<void> {
    assert.deepEqual(await this.proxy.apply([this.route(upstream, ...fallbacks)]), []);
  }

  route(upstream: Upstream, ...fallbacks: Upstream[]): Route {
    return { id: "app", aliases: ["web"], hostPort: this.port, upstream, fallbacks };
  }

  /** Closes the node; later calls have no effect. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#disposed) return;
    this.#disposed = true;
    await this.proxy[Symbol.asyncDispose]();
  }
}

export function local(upstream: { port: number }): LocalUpstream {
  return { kind: "tcp", hostname: "127.0.0.1", port: upstream.port };
}

/** Starts two nodes: `b` runs the workload, `a` routes to it. */
export async function pair(upstream: { port: number }, options: TestNodeOptions = {}) {
  await using stack = new AsyncDisposableStack();
  const port = freePort();
  const a = stack.use(await TestNode.open({ node: "a", address: "127.0.0.1", port, ...options }));
  const b = stack.use(await TestNode.open({ node: "b", address: "127.0.0.2", port, ...options }));
  await b.serve(local(upstream));
  await a.serve(b.asUpstream());
  const owned = stack.move();
  return { a, b, port, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
