/**
 * Which test file runs with which command. A new `*_test.ts` is a unit test, unless its name or folder says otherwise.
 *
 * @module
 */

/** `make test` runs `unit` and then `story`, `make test-system` runs `system`, and `make test-long` runs `long`. */
export type Tier = "unit" | "story" | "system" | "long";

/** Three agents, a Compose application, and a node's death. */
export const STORY = "tests/e2e/storage/failover_e2e_test.ts";

/** Tests beside the code that are no unit tests, without their suffix. */
const WITH_REAL_PARTS = [
  // They need root, or programs such as curl and restic.
  "agent/api/(http/(mod|server|streaming)|open_calls)",
  "agent/storage/backups/(directory_backup|integrity/scrubber)",
  "agent/operations/offsite/uploader",
  "cli/(client/tls|commands/completion)",
  "runtime/(oci/(layer_files|mod)|vm/vm|volumes/databases)",
  // They start proxies with their workers.
  "agent/proxy/(first_bytes|idle_timeout|mod|shares|takeover)",
  "agent/proxy/hop/(hop|membership|sessions|websocket)",
  "agent/proxy/http1/(connection|cut|early_response|limits)",
  "agent/proxy/http2/(connection|faults|grpc_interop|passthrough)",
  "agent/proxy/(io/closer|relay/(proxy_protocol|relays)|rules/(admission|private_names)|sleep/local_workloads|telemetry/access_log)",
  "agent/proxy/routing/(forwarded|host_names|route_kinds|services|temporary_unavailability)",
  "agent/proxy/(tls/\\w+|upstream/(exchange|hostile_workload))",
  // They wait for the real clock, or for many syncs of the disk.
  "agent/storage/backups/(backup_run|consistent_backup|in_place_restores)",
  "agent/(network/certificates/certificate_orders|node/(mod|start)|trust/proof/log)",
  "agent/storage/volumes/(groups|leases|one_history)",
  // Their subject is the real event loop, or timers inside of Deno that no fake clock reaches.
  "cli/client/local_transport",
  "agent/(api/(http/call_sockets|idle|listener)|cluster/peer/upheaval|proxy/http2/stream)",
  "runtime/deno/(connect_from|http2_streams|keep_accepting|socket_polling)",
].map((pattern) => new RegExp(`^${pattern}_test\\.ts$`));

/** The folders that Git ignores, and its own. */
const NOT_SOURCES = /^(\.git|\.tools|node_modules|build|coverage)$/;

/** Returns the tier of a file, by its path from the repository's root; undefined if no command runs it. */
export function tierOf(file: string): Tier | undefined {
  if (file === STORY) return "story";
  if (file.startsWith("tests/machine/")) return "long";
  if (!file.endsWith("_test.ts")) return undefined;
  if (file.startsWith("tests/long/")) return "long";
  const isSystem = /_e2e_test\.ts$|^tests\/(cluster|interop)\//.test(file) ||
    WITH_REAL_PARTS.some((each) => each.test(file));
  return isSystem ? "system" : "unit";
}

/** Returns the paths of the project's files below the current directory that end with `suffix`. Needs no Git, which a download lacks. */
export function sourceFiles(suffix = ".ts"): string[] {
  const below = (prefix: string): string[] =>
    Array.from(Deno.readDirSync(`./${prefix}`)).flatMap(({ name, isDirectory }) => {
      const path = prefix + name;
      if (isDirectory) return NOT_SOURCES.test(path) ? [] : below(`${path}/`);
      return name.endsWith(suffix) ? [path] : [];
    });
  return below("").sort();
}
