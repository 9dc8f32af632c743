import assert from "node:assert/strict";
import * as limits from "./limits.ts";
import { parseEnv } from "./container_options.ts";
import { memoryLimit } from "./memory_limit.ts";
import { parseIdOrName, parseSpawn } from "./mod.ts";
import { request } from "../workloads/testing.ts";

const context = { nodeName: "n1", reservedPorts: new Set([8000]) };
const parse = (fields: Parameters<typeof request>[0]) => parseSpawn(request(fields), context);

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
  assert.deepEqual([free.memoryBytes, free.usesIdleCpus, memoryLimit(free, node)], [
    2 ** 29,
    true,
    4 * 2 ** 30,
  ]);
  assert.equal(memoryLimit(free, { memoryBytes: 2 ** 29 }), 2 ** 29);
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
    [`A B=${secret}`],
    [`A=${secret}\0`],
    [`A=${secret}`, `A=${secret}`],
    [`=${secret}`],
    [`A=${secret}${"x".repeat(limits.MAX_ENV_ENTRY_BYTES)}`],
    Array.from({ length: 3 }, (_, i) => `A${i}=${secret}${"x".repeat(100_000)}`),
    Array.from({ length: limits.MAX_ENV_ENTRIES + 1 }, (_, i) => `A${i}=${secret}`),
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
