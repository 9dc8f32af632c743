import assert from "node:assert/strict";
import type { ContainerInfo } from "../../runtime/engine.ts";
import { isNearlyUsedUp, MAX_WORKLOADS } from "../spec/limits.ts";
import { AdmissionLedger } from "./admission.ts";
import { BACKOFF_MAX_MS, BACKOFF_RESET_MS, planRestart } from "../spec/restart_policy.ts";
import { decodeLabels, encodeLabels, PAYLOAD_LABEL } from "./labels.ts";
import { NO_CIPHER } from "./testing.ts";
import { type KnownState, reconcile } from "./reconcile.ts";
import { planRoutes, publishedUrl, workloadUrl } from "./routes.ts";
import { request } from "./testing.ts";
import { parseSpawn, type ReplicaSpec } from "../spec/mod.ts";

const claim = {
  reservedMilliCpus: 1000,
  memoryBytes: 100,
  domains: [],
  ports: [],
  published: [],
  ownPorts: [],
  mounts: [],
};

Deno.test("a workload that names no CPU fits on a node whose vCPUs are all allocated", () => {
  const ledger = new AdmissionLedger({ milliCpus: 1000, memoryBytes: 2 ** 40 });
  ledger.adopt("large", { ...claim, reservedMilliCpus: 2000 });
  const spec = (fields: Parameters<typeof request>[0]) =>
    parseSpawn(request(fields), { nodeName: "n1", reservedPorts: new Set() });
  ledger.reserve("spawned", spec({}));
  ledger.reserve("service", spec({ exceedsDefaults: true }));
  ledger.reserve("machine", spec({ exceedsDefaults: true, runtime: { name: "vm" } }));
  assert.equal(ledger.usage.milliCpus, 2000);
  assert.throws(() => ledger.reserve("limited", spec({ milliCpus: 1 })), /0.001 vCPUs/);
});

Deno.test("only workloads with a network of their own need one of the node's addresses", () => {
  const supply = { max: 2, remedy: "enlarge the pool" };
  const ledger = new AdmissionLedger({ milliCpus: 9000, memoryBytes: 1000 }, { addressSupply: () => supply });
  for (const id of ["a", "b"]) ledger.reserve(id, claim);
  assert.throws(() => ledger.reserve("c", claim), /all 2 addresses of the node are in use; enlarge the pool/);
  ledger.reserve("c", { ...claim, networkMode: { type: "host" } });
  assert.deepEqual(ledger.limits.filter(isNearlyUsedUp), [{ name: "addresses", used: 2, ...supply }]);
  assert.equal(ledger.room(new Set(["a"])).addresses, 1);
  ledger.retire("b");
  ledger.reserve("d", claim);
});

Deno.test("rule 6b: admission never allocates more than the capacity", () => {
  const ledger = new AdmissionLedger({ milliCpus: 2000, memoryBytes: 1000 });
  ledger.reserve("a", claim);
  assert.throws(() => ledger.reserve("b", { ...claim, reservedMilliCpus: 1001 }), {
    code: "exhausted",
    message: /1.001 vCPUs/,
  });
  assert.throws(() => ledger.reserve("b", { ...claim, memoryBytes: 901 }), {
    code: "exhausted",
    message: /memory/,
  });
  ledger.reserve("b", { ...claim, memoryBytes: 900 });
  ledger.release("b");
  assert.deepEqual(ledger.usage, { milliCpus: 1000, memoryBytes: 100, workloads: 1, addresses: 1 });
});

Deno.test("on a full node, a workload may keep its memory but get no more", () => {
  const ledger = new AdmissionLedger({ milliCpus: 9000, memoryBytes: 100 });
  for (const id of ["a", "b"]) ledger.adopt(id, claim);
  ledger.change("a", { ...claim, memoryBytes: 500, reservedBytes: 100 });
  assert.throws(() => ledger.change("a", { ...claim, memoryBytes: 101 }), { code: "exhausted" });
});

Deno.test("admission rejects a name in use", () => {
  const ledger = new AdmissionLedger({ milliCpus: 9000, memoryBytes: 1000 });
  ledger.reserve("a", { ...claim, name: "web" });
  assert.throws(() => ledger.reserve("b", { ...claim, name: "web" }), {
    code: "already-exists",
    message: /belongs to a/,
  });
});

Deno.test("admission rejects a domain in use", () => {
  const ledger = new AdmissionLedger({ milliCpus: 9000, memoryBytes: 1000 });
  ledger.reserve("a", { ...claim, domains: ["shop.example.org", "www.shop.example.org"] });
  assert.throws(() => ledger.reserve("b", { ...claim, domains: ["x.example.org", "www.shop.example.org"] }), {
    code: "already-exists",
    message: /the domain "www.shop.example.org" belongs to a/,
  });
});

Deno.test("admission limits the workloads of a node", () => {
  const ledger = new AdmissionLedger({ milliCpus: 1e9, memoryBytes: 1e12 });
  for (let i = 0; i < MAX_WORKLOADS; i++) ledger.adopt(`w${i}`, { ...claim, ports: [] });
  assert.throws(() => ledger.reserve("more", { ...claim, ports: [] }), {
    code: "exhausted",
    message: /4096 workloads, its limit/,
  });
  ledger.release("w0");
  ledger.reserve("more", { ...claim, ports: [] });
});

Deno.test("rule 6b: admission limits the open host ports of a node", () => {
  const ledger = new AdmissionLedger({ milliCpus: 1e9, memoryBytes: 1e12 });
  for (let i = 0; i < 1024; i++) {
    ledger.reserve(`w${i}`, { ...claim, ports: [{ hostPort: i + 1, containerPort: 1 }] });
  }
  ledger.reserve("same", { ...claim, ports: [{ hostPort: 7, containerPort: 1 }] });
  assert.throws(
    () => ledger.reserve("x", { ...claim, ports: [{ hostPort: 2000, containerPort: 1 }] }),
    /host ports/,
  );
});

Deno.test("rule 5a: after an immediate restart, others back off from 1 s to 1 min", () => {
  let failures = 0;
  const delays: number[] = [];
  for (let i = 0; i < 12; i++) {
    const plan = planRestart({ failures, startedAtMs: 0, endedAtMs: 10 });
    delays.push(plan.delayMs / 1000);
    failures = plan.failures;
  }
  assert.deepEqual(delays, [0, 1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60]);
  const rested = planRestart({ failures, startedAtMs: 0, endedAtMs: BACKOFF_RESET_MS });
  assert.deepEqual(
    rested,
    { failures: 1, delayMs: 0, restartAtMs: BACKOFF_RESET_MS },
    "ten minutes of uptime",
  );
  const failedStarts = [0, 1].map((failures) => planRestart({ failures, endedAtMs: 0 }).delayMs);
  assert.deepEqual(failedStarts, [1000, 2000]);
  assert.equal(planRestart({ failures: 1e9, endedAtMs: 0 }).delayMs, BACKOFF_MAX_MS);
});

const record = {
  request: request(),
  isComplete: true,
  isStopping: false,
  generation: 3,
  restarts: 2,
  failures: 1,
  createdAtMs: 5,
  startedAtMs: 6,
  exitCode: 137,
};

Deno.test("rule 1a: labels restore any workload", () => {
  const values = ["x", "ü€😀", '"\\\n', "y".repeat(90_000), "\u2028\u007f"];
  for (const value of values) {
    const given = { ...record, request: request({ env: [`A=${value}`] }) };
    const labels = encodeLabels(given, NO_CIPHER);
    const read = decodeLabels(labels, NO_CIPHER);
    assert(read !== undefined && !(read instanceof Error));
    assert.deepEqual({ ...read, request: read.request.env }, { ...given, request: given.request.env });
    assert.equal(JSON.parse(labels[PAYLOAD_LABEL]).image_ref, "web:1");
  }
});

Deno.test("foreign labels are ignored, damaged ones are an error", () => {
  assert.equal(decodeLabels({}, NO_CIPHER), undefined);
  assert.equal(decodeLabels({ [PAYLOAD_LABEL]: "{}" }, NO_CIPHER), undefined);
  const labels = encodeLabels(record, NO_CIPHER);
  assert(decodeLabels({ ...labels, [PAYLOAD_LABEL]: "{" }, NO_CIPHER) instanceof Error);
});

function container(fields: Partial<ContainerInfo> = {}, labels = {}): ContainerInfo {
  return {
    id: "c1",
    image: "web:1",
    imageDigest: "",
    runtime: "runc",
    labels: encodeLabels({ ...record, ...labels }, NO_CIPHER),
    status: "running",
    pid: 7,
    address: "10.0.0.2",
    createdAtMs: 0,
    tty: false,
    logPath: "",
    ...fields,
  };
}
const belief: KnownState = { id: "c1", phase: "running", pid: 7, address: "10.0.0.2", isBusy: false };

Deno.test("an adopted workload is pinned to its running image", () => {
  const imageDigest = `sha256:${"a".repeat(64)}`;
  const [action] = reconcile([container({ imageDigest })], [], NO_CIPHER);
  assert(action.kind === "run");
  assert.equal(action.record.request.imageDigest, imageDigest);
});

const kinds = (containers: ContainerInfo[], beliefs: KnownState[] = []) =>
  reconcile(containers, beliefs, NO_CIPHER).map((action) => action.kind);

Deno.test("the reconciler plans the actions for each difference", () => {
  assert.deepEqual(kinds([container()]), ["run"], "adopts what runs");
  assert.deepEqual(kinds([container()], [belief]), [], "is content when they agree");
  assert.deepEqual(kinds([container({ pid: 8 })], [belief]), ["run"], "takes over a new run");
  assert.deepEqual(kinds([container({ status: "stopped" })], [belief]), ["ended"]);
  assert.deepEqual(kinds([container({ status: "no-task" })]), ["ended"]);
  assert.deepEqual(kinds([container({ status: "created" })]), ["ended"]);
  assert.deepEqual(kinds([container({}, { isComplete: false })]), ["remove"]);
  assert.deepEqual(kinds([container({}, { isStopping: true })]), ["stop"]);
  assert.deepEqual(kinds([container({}, { isStopping: true, isComplete: false })]), ["stop"]);
  assert.deepEqual(kinds([], [belief]), ["forget"]);
  assert.deepEqual(kinds([], [{ ...belief, isBusy: true }]), [], "leaves a busy one alone");
  assert.deepEqual(kinds([container({}, { isComplete: false })], [{ ...belief, isBusy: true }]), []);
  assert.deepEqual(kinds([container({ status: "stopped" })], [{ ...belief, phase: "backing-off" }]), []);
  assert.deepEqual(kinds([{ ...container(), labels: { x: "y" } }]), [], "leaves foreign containers alone");
  assert.deepEqual(kinds([container({ labels: { ...container().labels, [PAYLOAD_LABEL]: "{" } })]), [
    "report",
  ]);
});

Deno.test("only running workloads are routed, by id and name", () => {
  const ports = [{ hostPort: 80, containerPort: 8080 }];
  const spec = {
    name: "web",
    domains: ["x.org"],
    ports,
    networks: [],
    published: [],
    ownPorts: [],
    idleTimeoutMs: 5000,
  };
  const [route, ...more] = planRoutes([
    { id: "a", createdAtMs: 7, startedAtMs: 7, spec, address: "10.0.0.2" },
    {
      id: "b",
      createdAtMs: 8,
      startedAtMs: 8,
      spec: { domains: [], ports, networks: [], published: [], ownPorts: [] },
    },
  ]);
  assert.deepEqual(more, []);
  const { id, aliases, domains, createdAtMs, hostPort, upstream, idleTimeoutMs } = route;
  assert.deepEqual([id, aliases, domains, createdAtMs, hostPort], ["a", ["web"], ["x.org"], 7, 80]);
  assert.deepEqual(upstream, { kind: "tcp", hostname: "10.0.0.2", port: 8080 });
  assert.equal(idleTimeoutMs, 5000);
});

Deno.test("a published port has a scheme only if its number is one of HTTP", () => {
  const url = (...pairs: number[][]) =>
    publishedUrl(
      "a",
      pairs.map(([hostPort, containerPort]) => ({ hostPort, containerPort, protocol: "tcp", count: 1 })),
    );
  assert.equal(url([6379, 6379]), "a:6379");
  assert.equal(url([21, 21], [8081, 80]), "http://a:8081");
  assert.equal(url([222, 22], [3000, 3000]), "http://a:3000");
  assert.equal(url([80, 2368]), "http://a");
  assert.equal(url([80, 80], [443, 443]), "https://a");
  assert.equal(url([443, 80]), "a:443");
});

Deno.test("a URL uses port 443 with TLS, else 80, else the lowest one", () => {
  const url = (hostPorts: number[], tls = false, ownPorts: number[] = []) => {
    const ports = hostPorts.map((hostPort) => ({ hostPort, containerPort: 1 }));
    return workloadUrl({ id: "a", ports, ownPorts }, { baseUrl: "x.io", tls });
  };
  assert.equal(url([]), "");
  assert.equal(url([443, 80], true), "https://a.x.io");
  assert.equal(url([8080, 80], true), "http://a.x.io");
  assert.equal(url([443]), "a.x.io:443");
  assert.equal(url([443, 80]), "http://a.x.io");
  assert.equal(url([8080, 80]), "http://a.x.io");
  assert.equal(url([9090, 8080], true), "https://a.x.io:8080");
  assert.equal(url([8080], true, [8080]), "http://a.x.io:8080", "TLS is not terminated there");
  assert.equal(url([443], false, [443]), "https://a.x.io");
  const ports = [{ hostPort: 80, containerPort: 1 }],
    ownPorts: number[] = [],
    domains = ["*.shop.io", "shop.io"];
  const options = { baseUrl: "x.io", tls: false };
  assert.equal(
    workloadUrl({ id: "a", ports, ownPorts, domains }, { ...options, secured: "domains" }),
    "https://shop.io",
  );
  assert.equal(
    workloadUrl({ id: "a", ports, ownPorts }, { ...options, secured: "domains" }),
    "http://a.x.io",
  );
  assert.equal(
    workloadUrl({ id: "a", ports, ownPorts, domains }, { ...options, secured: "all" }),
    "https://a.x.io",
  );
});

Deno.test("a replica and its successor are never admitted to write to one directory", () => {
  const ledger = new AdmissionLedger({ milliCpus: 10_000, memoryBytes: 10_000 });
  const writer = (directory: string, fields: Partial<ReplicaSpec> = {}) => {
    const replica = {
      application: "shop",
      service: "db",
      slot: 1,
      slotId: "a",
      isSticky: false,
      sharers: [],
    };
    return { ...claim, name: undefined, replica: { ...replica, ...fields }, writtenDirectories: [directory] };
  };
  ledger.reserve("old", writer("/srv/db"));
  for (const successor of [writer("/srv/db/wal"), writer("/srv/db", { service: "renamed", slotId: "b" })]) {
    assert.match(ledger.refusal(successor)!.message, /directory "\/srv\/db.*" belongs to old/);
  }
  const others = [
    writer("/srv/db2"),
    writer("/srv/db", { slotId: "b" }),
    writer("/srv/db", { service: "backup", slotId: "b", sharers: ["db"] }),
    writer("/srv/db", { application: "blog" }),
  ];
  for (const other of others) assert.equal(ledger.refusal(other), undefined);
  ledger.retire("old");
  assert.equal(ledger.refusal(writer("/srv/db")), undefined);
});
