import { sweepContainerd } from "../../tests/support/containerd.ts";
import { TestHost } from "../../tests/support/host.ts";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { testImages } from "../container/testing.ts";
import { silentLog } from "../lib/log.ts";
import { openRuntime, type RuntimeOptions } from "../mod.ts";

/**
 * Creates directories, a containerd namespace and a test host, on which several runtimes can be opened in
 * turn.
 */
export async function runtimeSite() {
  const dir = await makeStateDir("hc-rt-");
  const host = await TestHost.create();
  const namespace = `r${crypto.randomUUID().slice(0, 8)}`;
  const socket = `${dir}/data/containerd.sock`;
  return {
    host,
    dir,
    namespace,
    open: (options: Pick<RuntimeOptions<never>, "vm" | "path" | "allowedMounts"> = {}) =>
      openRuntime({
        ...options,
        dataDir: `${dir}/data`,
        stateDir: `${dir}/state`,
        containerdSocket: socket,
        containerdNamespace: namespace,
        cniPath: ["/usr/lib/cni"],
        subnet: "192.168.127.0/24",
        logLimits: { maxBytes: 1 << 20, maxFiles: 2 },
        log: silentLog,
        openImages: async ({ client }) => ({
          ...await testImages(client),
          [Symbol.asyncDispose]: () => Promise.resolve(),
        }),
        network: { run: host.runCommand, writeSysctl: host.writeSysctl },
      }),
    async [Symbol.asyncDispose]() {
      await sweepContainerd({ dir, socket, namespaces: [namespace] });
      await host[Symbol.asyncDispose]();
    },
  };
}
