import assert from "node:assert/strict";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { IMAGE } from "../../e2e/support/postgres_table.ts";

/** Compose file with a database, whose image declares a volume, and a service that shares another volume with it. */
const COMPOSE = (version: number) => `
services:
  db:
    image: ${IMAGE}
    environment: { VERSION: "${version}" }
    mem_limit: 256m
    secrets: [key]
    volumes: ["files:/files", "./conf:/conf:ro"]
    healthcheck: { test: [CMD, psql, -c, "select 1"], interval: 1s, start_period: 2m }
  client:
    image: ${IMAGE}
    entrypoint: [sh, -c, "sleep 1000000"]
    volumes: ["files:/files"]
    healthcheck: { test: [CMD, "true"], interval: 1s }
volumes: { files: {} }
secrets: { key: { external: true } }
`;

/** Deploys a database as an application and updates it. Its data, and files that it shares with another service, must remain. */
export async function updateDatabase(agent: LiveAgent): Promise<void> {
  const dir = `${agent.dir}/shop`;
  await Deno.mkdir(`${dir}/conf/sub`, { recursive: true });
  await Deno.writeTextFile(`${dir}/conf/sub/site`, "of the site\n");
  for (const version of [1, 2]) {
    await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE(version));
    await agent.ok("deploy", "--yes", "-p", "shop", "-f", `${dir}/compose.yaml`);
    const add =
      "create table if not exists kept (row int); insert into kept values (1); select count(*) from kept";
    assert.equal(await agent.ok("exec", "shop/db", "psql", "-qAtc", add), `${version}\n`);
    const script = "echo $VERSION >>/files/versions; cat /run/secrets/key /conf/sub/site";
    assert.equal(await agent.ok("exec", "shop/db", "sh", "-c", script), "s3cretof the site\n");
  }
  assert.equal(await agent.ok("exec", "shop/client", "cat", "/files/versions"), "1\n2\n");
  const volumes: { workload: string }[] = JSON.parse(await agent.ok("volume", "list", "--json"));
  assert.deepEqual(volumes.map(({ workload }) => workload).sort(), [
    "shop/client.1",
    "shop/db.1",
    "shop/db.1",
  ]);
  await agent.ok("remove", "shop", "--volumes");
}
