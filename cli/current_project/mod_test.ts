import assert from "node:assert/strict";
import { against } from "../testing/against.ts";
import type { FakeApi } from "../testing/fake_api.ts";

Deno.test("a project's service hides a workload or application with the same name", async () => {
  const workloads = [
    { id: "w1", sourceRequest: { name: "db" } },
    { id: "w2", sourceRequest: { replica: { application: "cache" } } },
  ];
  const services = [{ name: "db" }, { name: "cache" }];
  const asked: string[] = [];
  const api: FakeApi = {
    cluster: { list: () => ({ states: [{ workloads }] }) },
    apps: { list: () => ({ applications: [{ name: "shop", services }] }) },
    logs: {
      async *read({ names }) {
        asked.push(...names);
        yield* [];
      },
    },
  };
  for (const name of ["db", "cache", "cache/", "other"]) {
    assert.equal((await against(api, ["logs", name], { env: { COMPOSE_PROJECT_NAME: "shop" } })).code, 0);
  }
  assert.deepEqual(asked, ["shop/db", "shop/cache", "cache", "other"]);
});
