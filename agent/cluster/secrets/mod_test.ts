import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  ListSecretsRequestSchema,
  LoginRequestSchema,
  type LoginResponse,
  LogoutRequestSchema,
  RemoveSecretRequestSchema,
  type SecretService,
  SetSecretRequestSchema,
} from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { callContext } from "../../../tests/cluster/nodes.ts";
import { AppStore } from "../../apps/store/app_store.ts";
import type { ListedInstance } from "../core/reads.ts";
import { secretUsers } from "../../apps/in_use.ts";
import { memoryStore } from "../records/testing.ts";
import type { Schedule } from "../../scheduling/cron/schedule_records.ts";
import { openSecrets } from "./mod.ts";
import { MAX_REGISTRIES } from "./registry_logins.ts";
import { MAX_SECRET_BYTES, MAX_SECRETS } from "./secret_records.ts";

const utf8 = new TextEncoder();

async function startService() {
  const records = await memoryStore();
  const workloads: ListedInstance[] = [];
  const schedules: Schedule[] = [];
  const users = {
    core: { list: () => workloads },
    schedules: { list: () => schedules },
    pools: { list: () => [] },
    apps: new AppStore(records),
  };
  const { registryLogins, clientApis } = openSecrets({
    records,
    users: () => secretUsers(users),
    checkLogin(registry, credentials) {
      if (credentials.kind === "basic" && credentials.password === "right") return Promise.resolve();
      return Promise.reject(new RuntimeError("unauthenticated", `Cannot log in to registry "${registry}"`));
    },
  });
  const service = clientApis![0].methods as unknown as ServiceImpl<typeof SecretService>;
  const context = callContext(new AbortController().signal);
  return {
    records,
    registryLogins,
    workloads,
    schedules,
    set: async (name: string, value: Uint8Array) =>
      await service.set(create(SetSecretRequestSchema, { name, value }), context),
    remove: async (name: string) =>
      await service.remove(create(RemoveSecretRequestSchema, { name }), context),
    list: async () => await service.list(create(ListSecretsRequestSchema), context),
    login: async (registry: string, password: string) => {
      const request = create(LoginRequestSchema, { registry, username: "ann", password });
      return await service.login(request, context) as LoginResponse;
    },
    logout: async (registry: string) =>
      await service.logout(create(LogoutRequestSchema, { registry }), context),
  };
}

Deno.test("secrets are sealed, and those in use cannot be removed", async () => {
  const { records, workloads, schedules, set, list, remove } = await startService();
  await set("db", utf8.encode("first"));
  await set("db", utf8.encode("second"));
  await set("api-key", utf8.encode("k"));
  const record = records.get("secret/db")!;
  assert.equal(record.isSealed, true);
  assert.equal(new TextDecoder().decode(records.open(record)), "second");
  const use = (fields: object, status: WorkloadState["status"] = "running") => {
    const sourceRequest = create(VmSpawnRequestSchema, { imageRef: "a:1", ...fields });
    const workload = create(WorkloadStateSchema, { id: "aaaaaaaaaaaa", status, sourceRequest });
    workloads.push({ nodeId: "1", nodeName: "n1", isSelf: true, isLive: true, workload } as ListedInstance);
  };
  const files = [{ record: "secret/db", target: "/run/secrets/db" }];
  use({ name: "web", files, secretEnv: { KEY: "api-key" } });
  use({ files, replica: { application: "shop", service: "db", slot: 1, slotId: "shop.db/1" } });
  use({ name: "done", files }, "completed");
  schedules.push({ id: "bbbbbbbbbbbb", request: create(VmSpawnRequestSchema, { files }) } as Schedule);
  const { secrets } = await list();
  assert.deepEqual(secrets?.map(({ name, usedBy }) => [name, usedBy]), [
    ["api-key", ["web"]],
    ["db", ["schedule bbbbbbbbbbbb", "shop/db", "web"]],
  ]);
  await assert.rejects(remove("db"), {
    code: "precondition",
    message: 'Cannot remove secret "db": it is used by schedule bbbbbbbbbbbb, shop/db, web',
  });
  workloads.length = schedules.length = 0;
  await remove("db");
  await assert.rejects(remove("db"), { code: "not-found" });
});

Deno.test("rule 8: the number, names and sizes of secrets are limited", async () => {
  const { records, set } = await startService();
  const value = utf8.encode("v");
  for (const name of ["", "a/b", "-a", "a".repeat(65), "a=b", "ä"]) {
    await assert.rejects(set(name, value), { code: "invalid", message: /a name has 1 to 64 letters/ });
  }
  await assert.rejects(set("a", new Uint8Array()), { code: "invalid", message: /its value is empty/ });
  await assert.rejects(set("a", new Uint8Array(MAX_SECRET_BYTES + 1)), { code: "invalid" });
  await set("s0", new Uint8Array(MAX_SECRET_BYTES));
  const stored = records.get("secret/s0")!;
  records.list = () => Array(MAX_SECRETS).fill(stored);
  await assert.rejects(set("one-more", value), { code: "exhausted" });
  await set("s0", utf8.encode("replaced"));
});

Deno.test("rule 8: registry credentials are stored if the registry accepts them, and limited in number", async () => {
  const { registryLogins, login, logout, list } = await startService();
  await assert.rejects(login("ghcr.io", "wrong"), { code: "unauthenticated" });
  assert.equal(registryLogins.find("ghcr.io"), undefined);
  assert.equal((await login("https://index.docker.io/v1/", "right")).registry, "docker.io");
  assert.deepEqual(registryLogins.find("docker.io"), { kind: "basic", username: "ann", password: "right" });
  assert.deepEqual((await list()).registries?.map(({ registry, username }) => [registry, username]), [
    ["docker.io", "ann"],
  ]);
  for (let i = 1; i < MAX_REGISTRIES; i++) await login(`r${i}.example`, "right");
  await assert.rejects(login("one-more.example", "right"), { code: "exhausted" });
  await logout("");
  await assert.rejects(logout("docker.io"), { code: "not-found" });
});
