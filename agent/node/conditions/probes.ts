import type { RuntimeProcesses } from "../../../runtime/container/runtime_processes.ts";
import { isDiskFull, reasonOf } from "../../../runtime/lib/errors.ts";
import { echoes, FULL_SIZES, SMALL_SIZES } from "../../cluster/peer/echo.ts";
import type { HostPort } from "../../config.ts";
import { MAX_PROBE_MS, type Probe } from "./prober.ts";

/** Name of the file in the data directory that the probe of the disk overwrites. */
const PROBE_FILE = "disk-probe";
/** ENOMEM, ENFILE and EMFILE, which say nothing about a disk. */
const OUT_OF_RESOURCES = /os error (12|23|24)\b/;
/** Time within which an echo is prompt, milliseconds. A full-sized one has several times as long, so a congested link is not a bad one. */
const PROMPT_MS = 2_000;

/** Writes a byte to the disk. It does so in place, so that it need not wait for the file system's journal. A full disk passes. */
export function diskProbe(dataDir: string): Probe {
  return {
    async run() {
      try {
        using file = await Deno.open(`${dataDir}/${PROBE_FILE}`, { write: true, create: true, mode: 0o600 });
        await file.write(new Uint8Array(1));
        await file.syncData();
      } catch (error) {
        if (!isDiskFull(error) && !OUT_OF_RESOURCES.test(reasonOf(error))) throw error;
      }
    },
  };
}

/** Calls containerd, and restarts it if it hangs. Also fails while `check` has found that runc starts no container. */
export function runtimeProbe(
  processes: RuntimeProcesses,
  check: { readonly failure: string | undefined },
): Probe {
  let hasAnswered = false;
  return {
    // Waking an idle containerd costs more than all other probes together.
    intervalMs: MAX_PROBE_MS,
    async run() {
      hasAnswered = false;
      await processes.ping();
      hasAnswered = true;
      if (check.failure !== undefined) throw new Error(check.failure);
    },
    isBusy: () => processes.isBusy(),
    restart() {
      if (!hasAnswered) processes.restart();
    },
  };
}

/** Fails while the proxy's process cannot be replaced. */
export function proxyProbe(proxy: { readonly failure?: string }): Probe {
  return {
    run: () => proxy.failure === undefined ? Promise.resolve() : Promise.reject(new Error(proxy.failure)),
  };
}

/**
 * Exchanges a full-sized message with the first of a few `peers`, or else with any. Fails only if one of them returns a small message
 * promptly meanwhile, because a peer that is slow or gone says nothing about this node's link.
 */
export function networkProbe(peers: () => HostPort[], signal: AbortSignal, echo = echoes): Probe {
  const anyEchoes = (addresses: HostPort[], sizes: readonly number[], timeoutMs?: number) =>
    Promise.any(
      addresses.map(async (each) => await echo(each, { sizes, signal, timeoutMs }) || Promise.reject()),
    )
      .catch(() => false);
  return {
    async run() {
      const addresses = peers();
      if (await anyEchoes(addresses.slice(0, 1), FULL_SIZES, PROMPT_MS)) return;
      const large = anyEchoes(addresses, FULL_SIZES);
      if (await anyEchoes(addresses, SMALL_SIZES, PROMPT_MS) && !await large) {
        throw new Error("other nodes respond to small packets, but not to full-sized ones");
      }
    },
  };
}
