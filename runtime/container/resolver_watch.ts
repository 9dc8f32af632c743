import { reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { repeat } from "../lib/repeat.ts";
import { type HostResolvers, readHostResolvers } from "../oci/resolv_conf.ts";
import type { EngineContext } from "./context.ts";
import type { EngineRecord } from "./record.ts";

/**
 * How often the host's resolv.conf is polled, in milliseconds. inotify would miss changes, because the path
 * can lead through symbolic links.
 */
const POLL_MS = 3_000;

/**
 * Calls `renew` once at the start and after each change of the host's resolv.conf, until the result is
 * disposed. A failed call is retried.
 */
export function watchResolvers(
  renew: (host: HostResolvers, signal: AbortSignal) => Promise<void>,
  log: Log,
): AsyncDisposable {
  let applied = "";
  let problem = "";
  const onError = (error: unknown) => {
    const reason = reasonOf(error);
    if (reason !== problem) log.warn("cannot update the resolv.conf of workloads", { reason });
    problem = reason;
  };
  const loop = repeat(async ({ signal }) => {
    const host = await readHostResolvers();
    const current = JSON.stringify(host);
    if (current !== applied) await renew(host, signal);
    [applied, problem] = [current, ""];
  }, { everyMs: POLL_MS, onError });
  return { [Symbol.asyncDispose]: loop.stop };
}

/**
 * Updates the resolv.conf of a container. Skips a container that currently has no network, because its next
 * start writes a new file.
 */
export async function renewResolvers(
  { network, specs, ownDisks }: Pick<EngineContext, "network" | "specs" | "ownDisks">,
  { id, record, host }: {
    id: string;
    record: Pick<EngineRecord, "options" | "networkRules">;
    host: HostResolvers;
  },
): Promise<void> {
  const { dns, dnsSearch, networkMode, diskBytes } = record.options;
  const { gateway } = await network.get(networkMode?.type === "container" ? networkMode.id : id) ?? {};
  if (gateway === undefined && networkMode?.type !== "host") return;
  await specs.renewResolvConf(id, {
    host,
    dns,
    dnsSearch,
    gateway,
    networkMode,
    networkRules: record.networkRules ?? undefined,
    ...diskBytes !== undefined && { dir: ownDisks.filesDir(id) },
  });
}
