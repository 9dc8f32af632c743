import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MAX_SECCOMP_BYTES } from "../../runtime/oci/seccomp_profile.ts";
import { MAX_MOUNTS } from "../../runtime/volumes/names.ts";
import { request } from "../workloads/testing.ts";
import {
  MAX_BACKUP_SECONDS,
  MAX_BACKUP_STORES,
  MAX_BACKUP_VOLUMES,
  MAX_KEPT_BACKUPS,
  MIN_BACKUP_SECONDS,
} from "./backup_plan.ts";
import {
  MAX_CAPABILITIES,
  MAX_CONNECTIONS,
  MAX_DEVICES,
  MAX_DISK_BYTES,
  MAX_DISK_RATE,
  MAX_DNS_SERVERS,
  MAX_ENV_ENTRIES,
  MAX_ENV_ENTRY_BYTES,
  MAX_EXTRA_HOSTS,
  MAX_LOG_LIMIT_BYTES,
  MAX_OPEN_FILES,
  MAX_PIDS,
  MAX_SYSCTLS,
  parseEnv,
} from "./container_options.ts";
import { hostPrivileges } from "./host/host_privileges.ts";
import * as limits from "./limits.ts";
import { memoryLimit } from "./resources.ts";
import { parseIdOrName, parseSpawn } from "./mod.ts";
import { type MountFields, volumeNames } from "./mounts.ts";

const context = { nodeName: "n1", reservedPorts: new Set([8000]) };
const parse = (fields: Parameters<typeof request>[0]) => parseSpawn(request(fields), context);

const mount = (fields: Partial<MountFields> = {}) => ({
  type: "volume" as const,
  source: "a",
  target: "/data",
  ...fields,
});

const file = (fields: object = {}) => ({ record: "secret/a", target: "/run/secrets/a", ...fields });

const bad: [string, Parameters<typeof request>[0], RegExp][] = [
  [
    "a file of no secret",
    { files: [file({ record: "member/a" })] },
    /files "member\/a": it names neither a secret/,
  ],
  ["a file in /proc", { files: [file({ target: "/proc/a" })] }, /\/proc belongs to the kernel/],
  ["two files at a path", { files: [file(), file()] }, /"\/run\/secrets\/a": it is listed twice/],
  ["a file with a setuid bit", { files: [file({ mode: 0o4755 })] }, /files "4755"/],
  ["a file of no user", { files: [file({ uid: 0xffffffff })] }, /it is not a valid user or group id/],
  [
    "more files than permitted",
    { files: Array.from({ length: limits.MAX_FILES + 1 }, (_, i) => file({ target: `/${i}` })) },
    /at most 64 files/,
  ],
  ["a variable with two values", { env: ["A=1"], secretEnv: { A: "a" } }, /"A": the key is listed twice/],
  ["a variable of no secret", { secretEnv: { A: "a/b" } }, /secret_env "a\/b"/],
  ["no image", { imageRef: "" }, /image_ref "": it is empty/],
  ["an image in capitals", { imageRef: "Web:1" }, /image_ref "Web:1"/],
  ["an image with a space", { imageRef: "web 1" }, /image_ref/],
  ["an image that is a path", { imageRef: "../../etc/shadow" }, /image_ref/],
  ["an image that is a flag", { imageRef: "--help" }, /image_ref/],
  ["a very long image", { imageRef: "a".repeat(limits.MAX_IMAGE_REF_LENGTH + 1) }, /at most 512/],
  ["a digest that is none", { imageDigest: "latest" }, /image_digest "latest": a digest is sha256:/],
  [
    "two digests",
    { imageRef: `web@sha256:${"a".repeat(64)}`, imageDigest: `sha256:${"b".repeat(64)}` },
    /image_ref has a different digest, sha256:aaa/,
  ],
  ["absurd cores", { cores: limits.MAX_CORES + 1 }, /cores "4097": it must be 0 to 4096/],
  ["more milli-CPUs than cores", { cores: 1, milliCpus: 1001 }, /milli_cpus "1001"/],
  ["too little memory", { memory: 3 }, /memory "3": it must be 4 to/],
  ["absurd memory", { memory: 4_294_967_295 }, /memory "4294967295"/],
  ["host port 0", { ports: { 0: 80 } }, /ports "0": host port must be 1 to 65535/],
  ["host port 65536", { ports: { 65536: 80 } }, /host port/],
  ["HTTP/2 on another port", { ports: { 80: 80 }, http2Ports: [81] }, /http2_ports "81": it is not one of/],
  ["container port 0", { ports: { 80: 0 } }, /container port/],
  ["the agent's own port", { ports: { 8000: 80 } }, /ports "8000": the agent itself/],
  [
    "a published name",
    { publish: [{ hostAddress: "a; b", hostPort: 1, port: 1 }] },
    /not a plain IPv4 or IPv6/,
  ],
  [
    "a range beyond 65535",
    { publish: [{ hostPort: 1, port: 65_535, count: 2 }] },
    /"1-2": the range ends above/,
  ],
  [
    "PROXY over UDP",
    { publish: [{ hostPort: 1, port: 1, protocol: "udp", proxyProtocol: true }] },
    /TCP only/,
  ],
  ["a long loopback range", {
    publish: [{ hostAddress: "::1", hostPort: 100, port: 1, count: limits.MAX_RELAYED_RANGE + 1 }],
  }, /a range on loopback/],
  [
    "a published HTTP port",
    { ports: { 80: 80 }, publish: [{ hostPort: 80, port: 1 }] },
    /80\/tcp": .* listed twice/,
  ],
  [
    "another protocol",
    { publish: [{ hostPort: 80, port: 1, protocol: "sctp" }] },
    /publish "sctp": the protocol/,
  ],
  [
    "too many ports",
    { ports: Object.fromEntries(Array.from({ length: 65 }, (_, i) => [i + 1, 80])) },
    /at most 64/,
  ],
  ["a name with capitals", { name: "Web" }, /name "Web"/],
  ["a name like an id", { name: "0123456789ab" }, /taken for an id/],
  ["a runtime that is a path", { runtime: { name: "../x" } }, /runtime "..\/x"/],
  ["another node", { node: "n2" }, /node "n2": this node is "n1"/],
  ["an argument with a NUL", { args: ["a\0"] }, /args "a\?"/],
  ["a label without a key", { labels: { "": "x" } }, /labels "": a key is/],
  ["a label whose key is a sentence", { labels: { "a b": "x" } }, /labels "a b"/],
  ["a label with a control character", { labels: { a: "x\n" } }, /labels "a": its value/],
  [
    "a very long label key",
    { labels: { ["k".repeat(limits.MAX_LABEL_KEY_LENGTH + 1)]: "x" } },
    /a key is 1 to 128/,
  ],
  ["a very long label", { labels: { a: "x".repeat(limits.MAX_LABEL_VALUE_LENGTH + 1) } }, /more than 256/],
  [
    "too many labels",
    { labels: Object.fromEntries(Array.from({ length: limits.MAX_LABELS + 1 }, (_, i) => [`k${i}`, ""])) },
    /labels "65": at most 64/,
  ],
  ["a policy that is a path", { policy: "../../etc/shadow" }, /policy "\.\.\/\.\.\/etc\/shadow"/],
  ["two policies", { policy: "a", policyJson: "{}" }, /policy "a": it cannot be combined with policy_json/],
  ["a huge policy", { policyJson: " ".repeat(limits.MAX_SPAWN_POLICY_BYTES + 1) }, /at most 65536 bytes/],
  [
    "a volume with a path as its name",
    { mounts: [mount({ source: "../x" })] },
    /"..\/x" is not a valid volume name/,
  ],
  ["a mount without a type", { mounts: [mount({ type: "" as never })] }, /unknown type ""/],
  ["a mount at the root", { mounts: [mount({ target: "/" })] }, /nothing can be mounted at "\/"/],
  [
    "a mount below the root of another",
    { mounts: [mount({ target: "/a/../../b" })] },
    /must not be \/, end with a slash/,
  ],
  ["a mount in /proc", { mounts: [mount({ target: "/proc/1" })] }, /\/proc belongs to the kernel/],
  [
    "a relative directory",
    { mounts: [mount({ type: "bind", source: "etc" })] },
    /"etc" is not an absolute path/,
  ],
  ["two mounts at a path", { mounts: [mount(), mount({ source: "b" })] }, /"\/data" is listed twice/],
  ["a tiny volume", { mounts: [mount({ sizeBytes: 1n })] }, /a volume has a size of 16 MiB/],
  ["four copies", { volumeCopies: 4 }, /a volume has 1 to 3/],
  ["a minimum above the copies", { volumeCopies: 2, volumeMinCopies: 3 }, /not exceed the number of copies/],
  [
    "too many mounts",
    {
      mounts: Array.from({ length: MAX_MOUNTS + 1 }, (_, i) => mount({ source: `v${i}`, target: `/v${i}` })),
    },
    /at most 64 mounts/,
  ],
  ["backups without a volume", { backup: {} }, /backup "0 volumes": 1 to 32 volumes/],
  [
    "backups of too many volumes",
    {
      backup: {},
      mounts: Array.from(
        { length: MAX_BACKUP_VOLUMES + 1 },
        (_, i) => mount({ source: `v${i}`, target: `/v${i}` }),
      ),
    },
    /backup "33 volumes"/,
  ],
  [
    "too frequent backups",
    { backup: { everySeconds: MIN_BACKUP_SECONDS - 1 }, mounts: [mount()] },
    /backup.every_seconds "59": it must be 60 to 2592000/,
  ],
  [
    "too rare backups",
    { backup: { everySeconds: MAX_BACKUP_SECONDS + 1 }, mounts: [mount()] },
    /backup.every_seconds "2592001"/,
  ],
  [
    "backups on too many nodes",
    { backup: { stores: MAX_BACKUP_STORES + 1 }, mounts: [mount()] },
    /backup.stores "4": it must be 1 to 3/,
  ],
  [
    "too many backups",
    { backup: { keep: MAX_KEPT_BACKUPS + 1 }, mounts: [mount()] },
    /backup.keep "1001": it must be 1 to 1000/,
  ],
  ["a domain that is an address", { domains: ["192.0.2.7"] }, /domains "192.0.2.7": an IP address/],
  ["a domain that is a URL", { domains: ["https://x.org"] }, /without scheme/],
  ["a wildcard within a domain", { domains: ["a.*.x.org"] }, /domains "a.\*.x.org": it is not a host name/],
  ["a domain with an empty label", { domains: ["x..org"] }, /domains "x..org": it is not a host name/],
  ["a very long domain", { domains: ["a.".repeat(128)] }, /it is not a host name/],
  [
    "too many domains",
    { domains: Array.from({ length: limits.MAX_DOMAINS + 1 }, (_, i) => `${i}.x.org`) },
    /domains "101": at most 100/,
  ],
  [
    "a response time-out too short",
    { responseTimeoutMs: 999 },
    /response_timeout_ms "999": it must be 1000 to/,
  ],
  ["a sleep too soon", { sleepAfterMs: 999, ports: { 80: 80 } }, /sleep_after_ms "999": it must be 1000 to/],
  [
    "a sleep without an end",
    { sleepAfterMs: 1000, ports: {} },
    /sleep_after_ms "1000": nothing could wake it/,
  ],
  [
    "a sleep with a UDP port",
    { sleepAfterMs: 1000, publish: [{ hostPort: 53, port: 53, protocol: "udp" }] },
    /sleep_after_ms "1000": a published UDP port cannot wake it/,
  ],
  [
    "a job that sleeps",
    { sleepAfterMs: 1000, job: {} },
    /sleep_after_ms "1000": a job cannot sleep, because it exits by itself/,
  ],
  ["an idle time-out too long", { idleTimeoutMs: 86_400_001 }, /idle_timeout_ms "86400001"/],
  ["too many processes", { pidsLimit: MAX_PIDS + 1 }, /pids_limit/],
  [
    "too many connections",
    { connectionsLimit: MAX_CONNECTIONS + 1 },
    /connections_limit "32769": it must be 1 to 32768/,
  ],
  ["too many open files", { openFilesLimit: MAX_OPEN_FILES + 1 }, /open_files_limit "1048577"/],
  ["too little disk", { diskBytes: 1n }, /disk_bytes "1": it must be 16777216 to/],
  ["too much disk", { diskBytes: BigInt(MAX_DISK_BYTES) + 1n }, /disk_bytes "1125899906842625"/],
  ["a disk rate too low", { diskBytesPerSecond: 1n }, /disk_bytes_per_second "1": it must be 65536 to/],
  [
    "a disk rate too high",
    { diskBytesPerSecond: BigInt(MAX_DISK_RATE) + 1n },
    /disk_bytes_per_second "1099511627777"/,
  ],
  ["an unknown restart policy", { restart: "sometimes" }, /restart "sometimes": it must be no, on-failure/],
  ["a restart count that fits no policy", { restart: "always:3" }, /restart "always:3"/],
  ["no restarts on failure", { restart: "on-failure:0" }, /restart "0"/],
  ["too many restarts", { restart: `on-failure:${limits.MAX_RESTART_LIMIT + 1}` }, /restart "1000001"/],
  [
    "a health check that is no command",
    { health: { test: ["curl"] } },
    /health.test "curl": it must be "CMD"/,
  ],
  ["an empty health check", { health: { test: ["CMD", ""] } }, /health.test "CMD"/],
  [
    "a very long health check",
    { health: { test: ["CMD-SHELL", "x".repeat(limits.MAX_HEALTH_COMMAND_LENGTH)] } },
    /at most 16384 characters/,
  ],
  [
    "two health checks",
    { health: { test: ["NONE"], httpPath: "/" } },
    /a health check has either a path or a command, not both/,
  ],
  ["a health check of a URL", { health: { httpPath: "http://x/" } }, /health.http_path "http:\/\/x\/"/],
  [
    "a very long health path",
    { health: { httpPath: "/".repeat(limits.MAX_HEALTH_PATH_LENGTH + 1) } },
    /at most 1024/,
  ],
  ["a health path without a port", { health: { httpPath: "/" }, ports: {} }, /the workload has no port/],
  [
    "too frequent health checks",
    { health: { intervalMs: 999 } },
    /health.interval_ms "999": it must be 1000/,
  ],
  ["too rare health checks", { health: { timeoutMs: limits.MAX_HEALTH_MS + 1 } }, /health.timeout_ms/],
  [
    "too many health retries",
    { health: { retries: limits.MAX_HEALTH_RETRIES + 1 } },
    /health.retries "1001"/,
  ],
  ["an unknown action on failure", { health: { onFailure: "stop" } }, /it must be none or restart/],
  ["an absurd /dev/shm", { shmSizeBytes: 2n ** 63n }, /shm_size_bytes/],
  ["an unknown user namespace", { userns: "n1" }, /userns "n1": it must be host, or empty/],
  ["an entrypoint without a program", { entrypoint: ["", "-c"] }, /entrypoint "": its first element must/],
  ["an entrypoint with a NUL", { entrypoint: ["a\0"] }, /entrypoint "a\?"/],
  ["two groups of its user", { user: "a:b:c" }, /user "a:b:c": it must be user or user:group/],
  ["a relative working directory", { workingDir: "srv" }, /working_dir "srv": it must be an absolute path/],
  ["an unknown stop signal", { stopSignal: "SIGNO" }, /stop_signal "SIGNO": it is not a Linux signal/],
  [
    "a very long grace period",
    { stopGraceMs: limits.MAX_GRACE_MS + 1 },
    /stop_grace_ms "600001": it must be 0 to 600000/,
  ],
  ["an unknown capability", { capAdd: ["NET"] }, /cap_add "NET": there is no such capability/],
  [
    "too many capabilities",
    { capDrop: Array(MAX_CAPABILITIES + 1).fill("KILL") },
    /cap_drop "65": at most/,
  ],
  ["an unknown network mode", { networkMode: "nat" }, /network_mode "nat": it must be host/],
  [
    "ports in the node's network",
    { networkMode: "host", ports: { 80: 80 } },
    /cannot be combined with ports/,
  ],
  [
    "a sysctl of the node's network",
    { networkMode: "host", ports: {}, sysctls: { "net.ipv4.ip_forward": "1" } },
    /affects the whole machine/,
  ],
  [
    "only the internet, and a private network",
    { networkMode: "internet-only", networks: ["shop"] },
    /cannot be combined with private networks/,
  ],
  [
    "only the internet, and a name server in the LAN",
    { networkMode: "internet-only", dns: ["192.168.1.1"] },
    /internet-only closes this address/,
  ],
  [
    "the node's network in a VM",
    { networkMode: "host", ports: {}, runtime: { name: "vm" } },
    /kernel of its own/,
  ],
  ["the node's mounts", { hostNamespaces: ["mount"] }, /host_namespaces "mount": it must be one of/],
  [
    "the node's processes in a VM",
    { hostNamespaces: ["pid"], runtime: { name: "vm" } },
    /a kernel of its own/,
  ],
  [
    "a capability that user namespaces lack",
    { capAdd: ["cap_ipc_lock"] },
    /cap_add "IPC_LOCK": it has no effect in a user namespace; use the host's \(--userns host\)/,
  ],
  [
    "a capability for the root of a runtime that may have no user namespace",
    { capAdd: ["SYS_ADMIN"], runtime: { name: "any.runc.v2" } },
    /runtime "any.runc.v2": it may run without a user namespace, .* with capability SYS_ADMIN/,
  ],
  [
    "a seccomp profile that is none",
    { seccomp: "strict" },
    /seccomp "strict": it is neither unconfined nor JSON/,
  ],
  ["a seccomp profile without action", { seccomp: "{}" }, /seccomp "{}": its defaultAction/],
  [
    "a seccomp rule without names",
    { seccomp: '{"defaultAction":"SCMP_ACT_LOG","syscalls":[{"action":"SCMP_ACT_ALLOW"}]}' },
    /its syscalls\[0\] has no names/,
  ],
  ["a huge seccomp profile", { seccomp: " ".repeat(MAX_SECCOMP_BYTES + 1) }, /more than 65536 bytes/],
  ["an AppArmor profile with a space", { apparmor: "a b" }, /apparmor "a b"/],
  [
    "an unknown limit",
    { ulimits: [{ name: "files", soft: 1n, hard: 1n }] },
    /ulimits "files": there is no such/,
  ],
  ["a limit above itself", { ulimits: [{ name: "core", soft: 2n, hard: 1n }] }, /ulimits "core=2:1"/],
  [
    "two limits of open files",
    { openFilesLimit: 9, ulimits: [{ name: "nofile", soft: 1n, hard: 1n }] },
    /ulimits "nofile": there are two values/,
  ],
  [
    "a sysctl of its node",
    { sysctls: { "vm.swappiness": "1" } },
    /sysctls "vm.swappiness": it affects the whole machine/,
  ],
  ["a sysctl with two lines", { sysctls: { "net.core.somaxconn": "1\n2" } }, /its value is not printable/],
  [
    "too many sysctls",
    {
      sysctls: Object.fromEntries(
        Array.from({ length: MAX_SYSCTLS + 1 }, (_, i) => [`net.a${i}`, "1"]),
      ),
    },
    /sysctls "65": at most 64/,
  ],
  ["a host name with a space", { hostname: "a b" }, /hostname "a b"/],
  ["a host without an address", { extraHosts: ["db"] }, /extra_hosts "db": it must be name=address/],
  [
    "too many hosts",
    { extraHosts: Array(MAX_EXTRA_HOSTS + 1).fill("a=::1") },
    /extra_hosts "65": at most 64/,
  ],
  [
    "more reserved memory than it has",
    { memoryReservationBytes: 2n ** 30n },
    /memory_reservation_bytes "1073741824"/,
  ],
  [
    "a device that is no path",
    { devices: ["tty"] },
    /devices "tty": it must be PATH, PATH:\/dev\/NAME or a CDI/,
  ],
  ["a device outside of /dev", { devices: ["/dev/kvm:/etc/kvm"] }, /devices "\/dev\/kvm:\/etc\/kvm"/],
  ["a device without permissions", { devices: ["/dev/kvm:m"] }, /its permissions must be r, w or rw/],
  [
    "a device for another kernel",
    { devices: ["/dev/kvm"], runtime: { name: "runsc" } },
    /runtime runsc has a kernel of its own/,
  ],
  [
    "too many devices",
    { devices: Array(MAX_DEVICES + 1).fill("/dev/kvm") },
    /devices "65": at most 64/,
  ],
  ["too small a log", { logMaxBytes: 1 }, /log_max_bytes "1": it must be 65536 to 1073741824/],
  [
    "too large a log",
    { logMaxBytes: MAX_LOG_LIMIT_BYTES / 2 + 1, logMaxFiles: 1 },
    /it must be 65536 to 536870912/,
  ],
  ["a network with a space", { networks: ["a b"] }, /networks "a b": a name is/],
  [
    "too many networks",
    { networks: Array.from({ length: limits.MAX_NETWORKS + 1 }, (_, i) => `n${i}`) },
    /networks "17": at most 16/,
  ],
  ["a name server that is no address", { dns: ["dns.example"] }, /dns "dns.example"/],
  [
    "a name server that workloads cannot reach",
    { dns: ["2001:db8::1"] },
    /dns "2001:db8::1": .* IPv4 address/,
  ],
  [
    "too many name servers",
    { dns: Array.from({ length: MAX_DNS_SERVERS + 1 }, (_, i) => `10.0.0.${i}`) },
    /dns "4": at most 3/,
  ],
];
for (const [what, fields, message] of bad) {
  Deno.test(`a spawn request with ${what} is refused by field, value and reason`, () => {
    assert.throws(() => parse(fields), (error) => {
      assert(error instanceof RuntimeError);
      assert.equal(error.code, "invalid");
      assert.match(error.message, message);
      return true;
    });
  });
}

Deno.test("a workload can mount a volume at several paths", () => {
  const { mounts } = parse({ mounts: [mount(), mount({ target: "/b", readOnly: true })] });
  assert.deepEqual([mounts.length, volumeNames(mounts)], [2, ["a"]]);
});

Deno.test("an empty spawn request gets the defaults", () => {
  const spec = parse({ ports: { 443: 8080, 80: 8080 } });
  assert.equal(spec.milliCpus, 1000);
  assert.equal(spec.memoryBytes, 512 * 2 ** 20);
  assert.equal(spec.pidsLimit, 512);
  assert.deepEqual(spec.ports.map((port) => port.hostPort), [80, 443]);
  assert.equal(spec.runtime.name, "runc");
});

Deno.test("without default limits, a workload may use idle CPUs and half of the memory", () => {
  const node = { memoryBytes: 8 * 2 ** 30 };
  const free = parse({ exceedsDefaults: true });
  assert.deepEqual(
    [free.memoryBytes, free.usesIdleCpus, memoryLimit(free, node)],
    [2 ** 26, true, 4 * 2 ** 30],
  );
  assert.equal(memoryLimit(free, { memoryBytes: 2 ** 26 }), 2 ** 26);
  for (const mib of [64, 1024]) {
    const reserved = parse({ exceedsDefaults: true, memoryReservationBytes: BigInt(mib * 2 ** 20) });
    assert.deepEqual([reserved.memoryBytes, memoryLimit(reserved, node)], [mib * 2 ** 20, 4 * 2 ** 30]);
  }
  const limited = parse({ exceedsDefaults: true, memory: 64, milliCpus: 500, cores: 1 });
  assert.deepEqual([limited.usesIdleCpus, memoryLimit(limited, node)], [false, 64 * 2 ** 20]);
});

Deno.test("capabilities are added and removed as in Docker", () => {
  const of = (fields: Parameters<typeof request>[0]) => parse(fields).security.capabilities;
  assert.equal(of({}), undefined);
  assert.deepEqual(of({ capDrop: ["all"], capAdd: ["net_admin", "CAP_CHOWN"] }), [
    "CAP_CHOWN",
    "CAP_NET_ADMIN",
  ]);
  assert.equal(of({ capDrop: ["KILL"] })!.includes("CAP_KILL"), false);
  assert.ok(of({ capAdd: ["ALL"], capDrop: ["KILL"], runtime: { name: "runsc" } })!.includes("CAP_SYS_TIME"));
  assert.ok(of({ capAdd: ["IPC_LOCK"], userns: "host" })!.includes("CAP_IPC_LOCK"));
});

Deno.test("restart policies are parsed, and on-failure is the default", () => {
  const restart = (text: string) => parse({ restart: text }).restart;
  assert.deepEqual(restart(""), { mode: "on-failure" });
  assert.deepEqual(restart("on-failure:3"), { mode: "on-failure", maxRestarts: 3 });
  assert.deepEqual(restart("no"), { mode: "no" });
  for (const text of ["always", "unless-stopped"]) assert.deepEqual(restart(text), { mode: "always" });
});

Deno.test("errors about the environment never show a value", () => {
  const secret = "s3cret";
  const cases = [
    [secret],
    [`A =${secret}`],
    [`A=${secret}\0`],
    [`A=${secret}`, `A=${secret}`],
    [`=${secret}`],
    [`A=${secret}${"x".repeat(MAX_ENV_ENTRY_BYTES)}`],
    Array.from({ length: 3 }, (_, i) => `A${i}=${secret}${"x".repeat(100_000)}`),
    Array.from({ length: MAX_ENV_ENTRIES + 1 }, (_, i) => `A${i}=${secret}`),
  ];
  for (const env of cases) {
    assert.throws(() => parseEnv(env), (error: Error) => !error.message.includes(secret));
  }
});

Deno.test("domains are normalized and deduplicated", () => {
  const { domains } = parse({ domains: ["Shop.Example.ORG.", "shop.example.org", "intranet"] });
  assert.deepEqual(domains, ["shop.example.org", "intranet"]);
});

Deno.test("valid image references are accepted", () => {
  for (
    const imageRef of [
      "nginx",
      "nginx:1.25",
      "127.0.0.1:5000/test/web:1",
      "[::1]:5000/web",
      "ghcr.io/a/b__c/d-e.f@sha256:" + "a".repeat(64),
      "localhost/x:tag@sha256:" + "0".repeat(64),
    ]
  ) assert.equal(parse({ imageRef }).image, imageRef);
});

Deno.test("ids and names are validated", () => {
  for (
    const id of ["../../etc/shadow", "", "a/b", "-x", "A".repeat(12), "x".repeat(64), "a\n", "..", "a.b"]
  ) {
    assert.throws(() => parseIdOrName(id), { code: "invalid" });
  }
  assert.equal(parseIdOrName("0123456789ab"), "0123456789ab");
  assert.equal(parseIdOrName("web-1"), "web-1");
});

Deno.test("whatever controls a node needs its consent, and runs without a user namespace", () => {
  const cases: [Parameters<typeof parse>[0], string][] = [
    [{ capAdd: ["SYS_ADMIN"], seccomp: "unconfined", networkMode: "none" }, ""],
    [{ privileged: true, runtime: { name: "vm" } }, ""],
    [{ privileged: true }, "privileged"],
    [{ unconfinedPaths: true }, "privileged"],
    [{ capAdd: ["cap_sys_module"] }, "privileged"],
    [{ capAdd: ["all"] }, "privileged"],
    [{ capAdd: ["SYS_ADMIN"], userns: "host" }, "privileged"],
    [{ seccomp: "unconfined", userns: "host" }, "privileged"],
    [{ networkMode: "host", capAdd: ["NET_ADMIN"] }, "host-network"],
    [{ userns: "host", capAdd: ["NET_ADMIN"] }, "host-network"],
    [{ capAdd: ["NET_ADMIN"] }, ""],
    [{ networkMode: "host", apparmor: "unconfined" }, "host-network privileged"],
    [{ hostNamespaces: ["uts", "ipc"] }, "host-network host-pid"],
  ];
  for (const [fields, expected] of cases) {
    assert.equal(hostPrivileges(request(fields)).join(" "), expected);
    assert.equal(parse({ ...fields, ports: {} }).hasHostUsers, expected !== "");
  }
});

Deno.test("privileged in a VM applies to its guest, and asks nothing of the node", () => {
  const fields = { privileged: true, runtime: { name: "vm" }, sysctls: { "vm.max_map_count": "262144" } };
  const { hasPrivilegedGuest, hasHostUsers, security, sysctls } = parse(fields);
  assert.deepEqual([hasPrivilegedGuest, hasHostUsers, sysctls], [true, false, fields.sysctls]);
  assert.deepEqual([security.isPrivileged, security.appArmor], [undefined, undefined]);
  assert.deepEqual(hostPrivileges(request(fields)), []);
  assert.throws(() => parse({ ...fields, privileged: false }), /affects the whole machine/);
  assert.throws(() => parse({ ...fields, sysctls: { "../a": "1" } }), /sysctls/);
  const runtime = { name: "vm", options: { accelerator: "emulation" } };
  assert.throws(() => parse({ runtime }), /accelerator "emulation" is not kvm/);
});
