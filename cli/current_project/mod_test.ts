import assert from "node:assert/strict";
import { against } from "../testing/against.ts";
import type { FakeApi } from "../testing/fake_api.ts";
import { runCli } from "../testing/run_cli.ts";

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

Deno.test("Compose's variables select the variable files and the Compose files", async () => {
  const cwd = await Deno.makeTempDir();
  try {
    const files = {
      "live.yaml": "services: {db: {image: '${A:-none}-${B:-none}'}}",
      ".env": "A=default\nCOMPOSE_FILE=live.yaml",
      "one.env": "A=one\nB=one",
      "two.env": "B=two",
    };
    for (const [name, text] of Object.entries(files)) await Deno.writeTextFile(`${cwd}/${name}`, text);
    const imageWith = async (variables: Record<string, string>, ...flags: string[]) => {
      const env = { ...variables, COMPOSE_PROJECT_NAME: "shop" };
      const { out, err } = await runCli(["-f", "live.yaml", ...flags, "config", "--images"], { cwd, env });
      return (out + err).trim();
    };
    assert.equal(await imageWith({ COMPOSE_ENV_FILES: "one.env,two.env" }), "one-two");
    assert.equal(await imageWith({ COMPOSE_ENV_FILES: "one.env" }, "--env-file", "two.env"), "none-two");
    assert.match(await imageWith({ COMPOSE_ENV_FILES: "missing.env" }), /Cannot read ".*missing.env"/);
    assert.equal(await imageWith({ COMPOSE_DISABLE_ENV_FILE: "1" }), "none-none");
    assert.equal(await imageWith({ COMPOSE_DISABLE_ENV_FILE: "false" }), "default-none");
    assert.match(await imageWith({ COMPOSE_DISABLE_ENV_FILE: "maybe" }), /neither true nor false/);

    const asked: string[] = [];
    const logs: FakeApi["logs"] = {
      async *read({ names }) {
        asked.push(...names);
        yield* [];
      },
    };
    await against({ logs }, ["logs", "db"], { cwd });
    assert.match(asked.join(), /^\w+\/db$/, "COMPOSE_FILE in .env makes the directory a project");
  } finally {
    await Deno.remove(cwd, { recursive: true });
  }
});
