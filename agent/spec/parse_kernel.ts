import { isIP } from "node:net";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ExtraHost } from "../../runtime/engine.ts";
import { isUlimit } from "../../runtime/oci/ulimits.ts";
import { invalid } from "./invalid.ts";
import * as limits from "./limits.ts";
import type { WorkloadSpec } from "./spec.ts";

/** Name of a host, with up to 63 characters. */
const HOST_NAME = /^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$/;
/** Sysctls that belong to a network or IPC namespace. Global ones are read-only in containers. */
const SYSCTL =
  /^(net(\.[\w-]+)+|fs\.mqueue\.\w+|kernel\.(msgmax|msgmnb|msgmni|sem|shm(all|max|mni|_rmid_forced)))$/;

type KernelOptions = Pick<WorkloadSpec, "ulimits" | "sysctls" | "hostname" | "extraHosts">;

/** Validates the ulimits, sysctls, host name and additional entries of /etc/hosts in a request. */
export function parseKernel(
  { ulimits, sysctls, hostname, extraHosts, openFilesLimit }: VmSpawnRequest,
): KernelOptions {
  if (hostname !== "" && !HOST_NAME.test(hostname)) {
    throw invalid("hostname", hostname, "it must be 1 to 63 letters, digits, ., _ and -");
  }
  const names = new Set<string>(openFilesLimit === 0 ? [] : ["nofile"]);
  for (const { name, soft, hard } of ulimits) {
    if (!isUlimit(name)) throw invalid("ulimits", name, "there is no such limit");
    if (names.has(name)) throw invalid("ulimits", name, "there are two values for it");
    names.add(name);
    const [low, high] = [soft, hard].map(limitOf);
    if (!(low >= 0 && low <= high)) {
      throw invalid(
        "ulimits",
        `${name}=${soft}:${hard}`,
        "it must be soft:hard, with soft up to hard, or -1",
      );
    }
  }
  return {
    ulimits: ulimits.map(({ name, soft, hard }) => ({ name, soft: limitOf(soft), hard: limitOf(hard) })),
    sysctls: parseSysctls(sysctls),
    ...(hostname !== "" && { hostname }),
    extraHosts: parseExtraHosts(extraHosts),
  };
}

function limitOf(value: bigint): number {
  return value === -1n ? Infinity : Number(value);
}

function parseSysctls(sysctls: Readonly<Record<string, string>>): Record<string, string> {
  const entries = Object.entries(sysctls);
  if (entries.length > limits.MAX_SYSCTLS) {
    throw invalid("sysctls", String(entries.length), `at most ${limits.MAX_SYSCTLS} sysctls`);
  }
  for (const [name, value] of entries) {
    if (!SYSCTL.test(name)) throw invalid("sysctls", name, "it belongs to the machine, not to the workload");
    if (!/^[\x20-\x7e\t]{1,256}$/.test(value)) {
      throw invalid("sysctls", name, "its value is not printable text");
    }
  }
  return { ...sysctls };
}

/** Validates entries of /etc/hosts: `name=address`, or `name:address` as in Docker. */
function parseExtraHosts(entries: readonly string[]): ExtraHost[] {
  if (entries.length > limits.MAX_EXTRA_HOSTS) {
    throw invalid("extra_hosts", String(entries.length), `at most ${limits.MAX_EXTRA_HOSTS} entries`);
  }
  return entries.map((entry) => {
    const [, name = "", given = ""] = /^([^=:]+)[=:](.+)$/.exec(entry) ?? [];
    const address = given.replace(/^\[(.*)\]$/, "$1");
    if (!HOST_NAME.test(name) || (address !== "host-gateway" && isIP(address) === 0)) {
      throw invalid("extra_hosts", entry, "it must be name=address, or name=host-gateway");
    }
    return { name, address };
  });
}
