import type { RuntimeProcesses } from "../../../runtime/container/runtime_processes.ts";
import { isDiskFull, reasonOf } from "../../../runtime/lib/errors.ts";
import { echoes, FULL_SIZES, SMALL_SIZES } from "../../cluster/peer/echo.ts";
import type { HostPort } from "../../config.ts";
import { MAX_PROBE_MS, type Probe } from "./prober.ts";

/** Name of the file in the data directory that the disk probe overwrites. */
const PROBE_FILE = "disk-probe";
/** Matches ENOMEM, ENFILE and EMFILE, which do not indicate a disk failure. */
const OUT_OF_RESOURCES = /os error (12|23|24)\b/;
/**
 * Timeout for a prompt echo reply, in milliseconds. A full-sized message gets several times as long, so that
 * a congested link is not mistaken for a broken one.
 */
const PROMPT_MS = 2_000;

/**
 * Returns a probe that writes one byte to the disk. It overwrites the byte in place, to avoid waiting for the
 * file system's journal. A full disk passes the probe.
 */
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

/**
 * Returns a probe that pings containerd, and restarts containerd if it hangs. The probe also fails while
 * `check` reports that runc cannot start containers.
 */
export function runtimeProbe(
  processes: RuntimeProcesses,
  check: { readonly failure: string | undefined },
): Probe {
  let hasAnswered = false;
  return {
    // Probe as rarely as possible: waking an idle containerd costs more than all other probes together.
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

/** Returns a probe that fails while the proxy process cannot be restarted. */
export function proxyProbe(proxy: { readonly failure?: string }): Probe {
  return {
    run: () => proxy.failure === undefined ? Promise.resolve() : Promise.reject(new Error(proxy.failure)),
  };
}

/**
 * Returns a probe that detects a link which drops large packets. It exchanges a full-sized message with the
 * first of `peers`, or failing that, with any of them. It fails only if a peer promptly echoes a small
 * message at the same time, because a slow or dead peer says nothing about this node's link.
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
