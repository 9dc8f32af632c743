import { startNode } from "../../../agent/node/mod.ts";
import { DEFAULT_SUBNET } from "../../../agent/cluster/subnets/core/ranges.ts";
import { OwnSubnet } from "../../../agent/cluster/subnets/own_subnet.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { imageStore, openRuntime } from "../../../runtime/mod.ts";
import { fakeMachine, TEST_CONFIG } from "../../cluster/nodes.ts";
import { sweepContainerd } from "../../support/containerd.ts";
import { TestHost } from "../../support/host.ts";
import { makeStateDir } from "../../support/state_dir.ts";

/** API token of every node under test. */
export const TOKEN = "a-token-for-tests-0123456789";

/**
 * A node in this process with real containerd, containers and images, and its API on a free loopback port.
 * The guests' network is separate from this machine's, so workloads are not reachable through a proxy.
 */
export interface NodeUnderTest extends AsyncDisposable {
  /** Base URL of the API. */
  readonly url: string;
  readonly address: string;
  readonly dir: string;
}

/** Starts a {@linkcode NodeUnderTest}. Dispose removes all traces. */
export async function startNodeUnderTest(): Promise<NodeUnderTest> {
  await using undo = new AsyncDisposableStack();
  const host = undo.use(await TestHost.create());
  const dir = await makeStateDir("hc-node-");
  const namespace = `n${crypto.randomUUID().slice(0, 8)}`;
  const config = {
    ...TEST_CONFIG,
    dataDir: `${dir}/data`,
    stateDir: `${dir}/state`,
    containerdSocket: `${dir}/data/containerd.sock`,
    containerdNamespace: namespace,
    insecure: false,
    subnet: DEFAULT_SUBNET,
    cniPath: ["/usr/lib/cni"],
    logMaxBytes: 1 << 20,
    diskReserve: 0.05,
    connectionShare: 0.5,
    logMaxFiles: 2,
  };
  undo.defer(() => sweepContainerd({ dir, socket: config.containerdSocket, namespaces: [namespace] }));
  const { engine, images } = undo.use(
    await openRuntime({
      ...config,
      logLimits: { maxBytes: config.logMaxBytes, maxFiles: config.logMaxFiles },
      log: silentLog,
      network: { run: host.runCommand, writeSysctl: host.writeSysctl },
      openImages: imageStore({
        mirrors: {},
        insecureRegistries: [],
        credentials: () => Promise.resolve(undefined),
      }),
    }),
  );
  undo.defer(async () => {
    for (const { id } of await engine.list()) await engine.remove(id, { graceMs: 0 });
  });
  const parts = { ...fakeMachine(), engine, images, token: TOKEN };
  const ownSubnet = await OwnSubnet.open(config, { routes: [] });
  const node = undo.use(await startNode(config, { ...parts, ownSubnet }, new AbortController().signal));
  const address = `127.0.0.1:${node.apiAddress.port}`;
  const owned = undo.move();
  return { url: `http://${address}`, address, dir, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
