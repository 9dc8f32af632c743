import assert from "node:assert/strict";
import { against } from "../testing/against.ts";
import type { FakeApi } from "../testing/fake_api.ts";

Deno.test("a service's name is checked for other meanings, also with an agent of 0.4.0", async () => {
  const workloads = [
    { id: "w1", sourceRequest: { name: "db" } },
    { id: "w2", sourceRequest: { replica: { application: "cache" } } },
  ];
  const released: FakeApi = { cluster: { list: () => ({ states: [{ workloads }] }) } };
  const current: FakeApi = {
    names: {
      find: ({ name }) => ({ workloadId: name === "db" ? "w1" : "", isApplication: name === "cache" }),
    },
  };
  const services = [{ name: "web" }, { name: "db" }, { name: "cache" }];
  for (const agent of [released, current]) {
    const api: FakeApi = {
      ...agent,
      apps: { list: () => ({ applications: [{ name: "shop", services }] }) },
      logs: { async *read() {} },
    };
    const logs = (name: string) => against(api, ["logs", name], { env: { COMPOSE_PROJECT_NAME: "shop" } });
    assert.equal((await logs("web")).code, 0);
    assert.match((await logs("db")).err, /shop\/db for the service, or w1 for the workload/);
    assert.match((await logs("cache")).err, /shop\/cache for the service, or cache\/ for the application/);
  }
});
