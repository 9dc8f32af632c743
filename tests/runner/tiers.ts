/**
 * Which test file runs with which command. A new `*_test.ts` is a unit test, unless its name or folder says otherwise.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import config from "../../deno.json" with { type: "json" };

/** `make test` runs `unit` and then `story`, `make test-system` runs `system`, and `make test-long` runs `long`. */
export type Tier = "unit" | "story" | "system" | "long";

/** Three agents, a Compose application, and a node's death. */
export const STORY = "tests/e2e/failover_e2e_test.ts";

/** The tasks of deno.json that `make test-long` runs. */
export const LONG_TASKS = [
  "clusters",
  "conversion",
  "cycles",
  "docker",
  "entry",
  "faults",
  "forty-nodes",
  "fuzz",
  "habits",
  "layouts",
  "machine",
  "microvms",
  "mirrors",
  "newest-deno",
  "power-cuts",
  "quorums",
  "rabbitmq",
  "recovery",
  "renewal",
  "seeds",
  "sid",
  "sim:explore",
  "sim:long",
  "sim:store",
  "site",
  "soak",
  "stalls",
  "trees",
  "tutorial",
  "tutorials",
  "updates",
  "upgrades",
  "wordpress",
] as const satisfies (keyof typeof config.tasks)[];

/** Files that are named like those of the gate, but run only in a long task. */
const ONLY_LONG =
  /\/(cluster_faults|postgres_cluster|subnets_cluster|updates_cluster|renewal_information|suspended_vms)_e2e_test/;

/** Tests beside the code that are no unit tests, without their suffix. */
const WITH_REAL_PARTS = [
  // They need root, or programs such as curl and restic.
  "agent/api/(http/(mod|server|streaming)|open_calls)",
  "agent/storage/backups/(consistent_backup|volume_repositories)",
  "agent/operations/offsite/uploader",
  "cli/(client/tls|commands/completion)",
  "runtime/(oci/(layer_files|mod)|vm/vm)",
  // They start proxies with their workers.
  "agent/proxy/(first_bytes|idle_timeout|mod|shares)",
  "agent/proxy/hop/(hop|membership|sessions|websocket)",
  "agent/proxy/http1/(connection|cut|early_response|limits)",
  "agent/proxy/http2/(connection|faults|grpc_interop|passthrough)",
  "agent/proxy/(io/closer|relay/(proxy_protocol|relays)|rules/admission|sleep/local_workloads|telemetry/access_log)",
  "agent/proxy/routing/(forwarded|host_names|route_kinds|services)",
  "agent/proxy/(tls/\\w+|upstream/(exchange|hostile_workload))",
  // They wait for the real clock, or for many syncs of the disk.
  "agent/storage/backups/(backup_run|in_place_restores)",
  "agent/(network/certificates/certificate_orders|node/(mod|start)|trust/proof/log)",
  "agent/storage/volumes/(groups|leases|one_history)",
  // Their subject is the real event loop, or timers inside of Deno that no fake clock reaches.
  "agent/(api/(idle|listener)|cluster/peer/upheaval|proxy/http2/stream)",
  "runtime/deno/(http2_streams|keep_accepting|socket_polling)",
].map((pattern) => new RegExp(`^${pattern}_test\\.ts$`));

/** Returns the tier of a file, by its path from the repository's root; undefined if no command runs it. */
export function tierOf(file: string): Tier | undefined {
  if (file === STORY) return "story";
  if (!file.endsWith("_test.ts") || ONLY_LONG.test(file)) {
    const isNamed = LONG_TASKS.some((name) => config.tasks[name].includes(file));
    return isNamed || file.startsWith("tests/machine/") ? "long" : undefined;
  }
  const isSystem = /_e2e_test\.ts$|^tests\/(cluster|interop)\//.test(file) ||
    WITH_REAL_PARTS.some((each) => each.test(file));
  return isSystem ? "system" : "unit";
}

/** Returns the paths of the TypeScript files below the current directory, also of those that are not committed yet. */
export function sourceFiles(): string[] {
  const listed = execFileSync("git", ["ls-files", "-co", "--exclude-standard", "*.ts"], { encoding: "utf8" });
  return listed.split("\n").filter((file) => existsSync(file)).sort();
}
