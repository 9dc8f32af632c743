import assert from "node:assert/strict";
import type { PlacedWorkload, PlacementRequest } from "./candidates.ts";
import { evaluate } from "./evaluate.ts";
import { requestFindings } from "./permission.ts";
import { candidate, fileParser, placed, placement } from "./testing.ts";
import type { PermissionsFile } from "./convert.ts";
import { tighten } from "./tighten.ts";

const parse = fileParser();
const DIGEST = `sha256:${"a".repeat(64)}`;
const OTHER = `sha256:${"b".repeat(64)}`;

function reasons(
  permissions: PermissionsFile,
  request: Partial<PlacementRequest>,
  running: PlacedWorkload[] = [],
): string[] {
  return requestFindings(parse({ permissions }), placement(request), () => running)
    .map(({ rule, reason }) => `${rule}: ${reason}`);
}

const ports = (...pairs: [number, number][]) => ({
  ports: pairs.map(([hostPort, containerPort]) => ({ hostPort, containerPort })),
});

const rows: Record<
  string,
  {
    rule: PermissionsFile;
    admits: Partial<PlacementRequest>[];
    refuses: [Partial<PlacementRequest>, RegExp][];
  }
> = {
  "allowed images": {
    rule: { allowed_images: ["web", "registry.example/team/*:v1.*", "registry.example/base/**"] },
    admits: [
      { image: "web" },
      { image: "web:2" },
      { image: `web@${DIGEST}` },
      { image: "registry.example/team/api:v1.4" },
      { image: "registry.example/base/os/debian:12" },
    ],
    refuses: [
      [{ image: "webx" }, /allowed_images: image ".*\/webx:latest" is not allowed \(allowed: web, /],
      [{ image: "evil.example/library/web" }, /is not allowed/],
      [{ image: "localhost/web" }, /is not allowed/],
      [{ image: "registry.example/team/api:v2" }, /is not allowed/],
      [{ image: "registry.example/team/api/x:v1.4" }, /is not allowed/],
      [{ image: `registry.example/team/api:v1.4@${DIGEST}` }, /is not allowed/],
    ],
  },
  "denied images": {
    rule: { denied_images: ["**/miner", "web:1"] },
    admits: [{ image: "web:2" }],
    refuses: [[
      { image: "evil.example/x/miner:3" },
      /denied_images: image "evil\.example\/x\/miner:3" is denied by/,
    ], [
      { image: "web:1" },
      /is denied by web:1/,
    ]],
  },
  "official images by their full name": {
    rule: { denied_images: ["docker.io/miner", "index.docker.io/team/*", "docker.io/**:1"] },
    admits: [{ image: "x/miner" }, { image: "x/y:2" }],
    refuses: [
      [{ image: "miner" }, /is denied by docker\.io\/miner/],
      [{ image: "docker.io/miner:3" }, /is denied by docker\.io\/miner/],
      [{ image: "team/x" }, /is denied by index/],
      [{ image: "x/y:1" }, /is denied by docker\.io\/\*\*/],
    ],
  },
  "allowed registries": {
    rule: { allowed_registries: ["registry.example", "*.internal:5000"] },
    admits: [{ image: "registry.example/a" }, { image: "eu.internal:5000/a" }],
    refuses: [
      [{ image: "a" }, /allowed_registries: registry /],
      [{ image: "eu.internal/a" }, /"eu\.internal"/],
    ],
  },
  "images by digest": {
    rule: { require_image_digest: true },
    admits: [{ image: `web@${DIGEST}` }, { image: `web:1@${DIGEST}` }],
    refuses: [[{ image: "web:1" }, /require_image_digest: image .* is not given by its digest/]],
  },
  "no root of the host": {
    rule: { deny_host_userns: true },
    admits: [{}, { hasHostUsers: false }],
    refuses: [
      [{ hasHostUsers: true }, /deny_host_userns: root in the workload would be root on the host/],
      [
        { runtime: { name: "example.other.v1" } },
        /deny_host_userns: runtime "example.other.v1" .* may run without a user namespace/,
      ],
    ],
  },
  "the default confinement": {
    rule: { deny_security_opt: true },
    admits: [{}, { security: { isReadOnly: true } }],
    refuses: [
      [{ security: { seccomp: "unconfined" } }, /deny_security_opt: its confinement would differ/],
      [{ security: { appArmor: "unconfined" } }, /deny_security_opt/],
      [{ security: { hasNewPrivileges: true } }, /deny_security_opt/],
    ],
  },
  "some capabilities": {
    rule: { allowed_capabilities: ["NET_*"] },
    admits: [{}, { security: { capabilities: ["CAP_CHOWN", "CAP_NET_ADMIN"] } }],
    refuses: [[
      { security: { capabilities: ["CAP_SYS_ADMIN"] } },
      /allowed_capabilities: SYS_ADMIN is not allowed/,
    ]],
  },
  "no devices but GPUs": {
    rule: { allowed_devices: ["nvidia.com/*"] },
    admits: [{}, { devices: [{ source: "nvidia.com/gpu=0" }] }],
    refuses: [[
      { devices: [{ source: "/dev/kvm" }] },
      /allowed_devices: device "\/dev\/kvm" is not allowed \(allowed: nvidia/,
    ]],
  },
  "other spellings of a denied registry": {
    rule: { denied_images: ["miner", "a.example/x:1", "B.example:443/*"] },
    admits: [{ image: "a.example:5000/x:1" }, { image: "A.example/x:2" }],
    refuses: [
      ...["Docker.io", "docker.io:443", "registry-1.docker.io"].map((host) => `${host}/library/miner`),
      ...["A.example/x:1", "a.example:443/x:1", "a.example:0443/x:1", "b.example/y"],
    ].map((image) => [{ image }, /denied_images/]),
  },
  "other spellings of a registry with required digests": {
    rule: { required_image_digests: { "a.example/x": DIGEST } },
    admits: [{ image: `A.example/x@${DIGEST}` }],
    refuses: [[{ image: "A.example:443/x:1" }, /required_image_digests/]],
  },
  "variables with secrets": {
    rule: { allowed_env_keys: ["TZ"] },
    admits: [{ secrets: { secretEnv: { TZ: "zone" } } }],
    refuses: [[
      { secrets: { secretEnv: { MARKER: "zone" } } },
      /environment variable "MARKER" is not allowed/,
    ]],
  },
  "one digest of an image": {
    rule: { required_image_digests: { web: DIGEST } },
    admits: [{ image: `web@${DIGEST}` }, { image: `web:1@${DIGEST}` }, { image: "other:1" }],
    refuses: [
      [{ image: "web:1" }, /required_image_digests/],
      [{ image: `web@${OTHER}` }, /required for web/],
    ],
  },
  "the most vCPUs": {
    rule: { max_cores: 1.5 },
    admits: [{ milliCpus: 1500 }],
    refuses: [
      [{ milliCpus: 1501 }, /max_cores: 1\.501 vCPUs are requested, and at most 1\.5/],
      [{ usesIdleCpus: true }, /max_cores: unlimited vCPUs are requested/],
    ],
  },
  "the most memory": {
    rule: { max_memory_mib: 256 },
    admits: [{ memoryBytes: 256 * 2 ** 20 }],
    refuses: [
      [{ memoryBytes: 257 * 2 ** 20 }, /max_memory_mib: 257 MiB of memory are requested, and at most 256/],
      [{ usesFreeMemory: true }, /max_memory_mib: unlimited MiB of memory are requested/],
    ],
  },
  "the most environment variables": {
    rule: { max_env: 1 },
    admits: [{ env: ["A=1"] }],
    refuses: [[{ env: ["A=1", "B=2"] }, /max_env: 2 environment variables/]],
  },
  "the most ports": {
    rule: { max_ports: 1 },
    admits: [ports([80, 80])],
    refuses: [[ports([80, 80], [81, 80]), /max_ports: 2 ports/]],
  },
  "allowed host ports": {
    rule: { allowed_host_ports: [443, "8000-8099"] },
    admits: [ports([443, 1], [8000, 1], [8099, 1])],
    refuses: [
      [ports([80, 443]), /allowed_host_ports: host port 80 is not allowed \(allowed: 443, 8000-8099/],
      [
        { published: [{ hostPort: 22, containerPort: 22 }] },
        /allowed_host_ports: host port 22 is not allowed/,
      ],
    ],
  },
  "allowed container ports": {
    rule: { allowed_container_ports: [8080] },
    admits: [ports([80, 8080])],
    refuses: [[
      ports([8080, 80]),
      /allowed_container_ports: container port 80 is not allowed \(allowed: 8080/,
    ]],
  },
  "allowed runtimes": {
    rule: { allowed_runtimes: ["runc", "io.containerd.*"] },
    admits: [{}, { runtime: { name: "io.containerd.kata.v2" } }],
    refuses: [[
      { runtime: { name: "runsc" } },
      /allowed_runtimes: runtime "runsc" is not allowed \(allowed: runc/,
    ]],
  },
  "required VMs": {
    rule: { require_vm_except: ["registry.example/team/**"] },
    admits: [{ image: "registry.example/team/web:1" }, { runtime: { name: "vm" } }],
    refuses: [
      [{}, /require_vm_except: image "web:1" must run in a virtual machine \(--runtime vm\)/],
      [{ runtime: { name: "runsc" } }, /require_vm_except/],
    ],
  },
  "allowed environment": {
    rule: { allowed_env_keys: ["APP_*", "TZ"] },
    admits: [{ env: ["APP_A=x", "TZ=UTC"] }],
    refuses: [[
      { env: ["APP_A=x", "LD_PRELOAD=secret"] },
      /allowed_env_keys: environment variable "LD_PRELOAD" is/,
    ]],
  },
  "required labels": {
    rule: { required_labels: ["team"] },
    admits: [{ labels: { team: "" } }],
    refuses: [[{ labels: { app: "x" } }, /required_labels: label "team" is missing/]],
  },
};
for (const [what, { rule, admits, refuses }] of Object.entries(rows)) {
  Deno.test(`${what}: admits what complies, and refuses the rest with the reason`, () => {
    for (const request of admits) assert.deepEqual(reasons(rule, request), []);
    for (const [request, message] of refuses) assert.match(reasons(rule, request).join("; "), message);
  });
}

Deno.test("reasons never contain values of environment variables", () => {
  const text = reasons({ allowed_env_keys: [], max_env: 0 }, { env: ["A=s3cret"] }).join();
  assert.doesNotMatch(text, /s3cret/);
});

Deno.test("a quota counts other workloads with the same label value", () => {
  const permissions: PermissionsFile = {
    quotas: [{ label: "team", max_workloads: 2, max_cores: 3, max_memory_mib: 1536 }],
  };
  const of = (team: string, id: string) => placed({ id, labels: { team } });
  const two = [of("a", "1"), of("a", "2"), of("b", "3")];
  assert.deepEqual(reasons(permissions, { labels: { team: "b" } }, two), []);
  assert.deepEqual(reasons(permissions, { labels: { team: "a" } }, two), [
    'permissions.quotas[0]: this value of "team" has 2 of 2 workloads, 1 more are requested',
  ]);
  assert.deepEqual(reasons(permissions, { id: "2", labels: { team: "a" } }, two), []);
  assert.match(
    reasons(permissions, { labels: { team: "b" }, milliCpus: 2500 }, two)[0],
    /1 of 3 vCPUs, 2\.5 more/,
  );
  assert.match(
    reasons(permissions, { labels: { team: "b" }, memoryBytes: 2 ** 30 + 1 }, two)[0],
    /512 of 1536 MiB of memory/,
  );
  assert.deepEqual(reasons(permissions, { labels: {} }, two), [], "no label, no quota");
});

Deno.test("a quota with a value pattern applies to matching values only", () => {
  const permissions: PermissionsFile = { quotas: [{ label: "team", value: "trial-*", max_workloads: 0 }] };
  assert.deepEqual(reasons(permissions, { labels: { team: "paying" } }), []);
  assert.match(reasons(permissions, { labels: { team: "trial-1" } })[0], /0 of 0 workloads/);
});

Deno.test("a spawn with a port that the network rules close is refused", () => {
  const policy = parse({ network: { ingress_ports: ["8000-8080"] } });
  const rules = (port: number) =>
    requestFindings(policy, placement(ports([80, port])), () => []).map(({ rule }) => rule);
  assert.deepEqual(rules(8080), []);
  assert.deepEqual(rules(22), ["network.ingress_ports"]);
});

Deno.test("a required VM needs KVM, whatever the workload's own policy trusts", () => {
  const trusting = (image: string) => parse({ permissions: { require_vm_except: [image] } });
  const nodes = [["kvm"], ["runtime:vm"], undefined].map((capabilities, i) =>
    candidate({ name: `n${i}`, capabilities })
  );
  const takers = (image: string) =>
    evaluate(tighten(trusting("db"), trusting("**")), placement({ image, runtime: { name: "vm" } }), nodes)
      .ranked.map(({ node }) => node.name);
  assert.deepEqual(takers("web:1"), ["n0"]);
  assert.deepEqual(takers("db:1"), ["n0", "n1", "n2"]);
});
