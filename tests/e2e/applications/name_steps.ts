import assert from "node:assert/strict";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../support/live_agent.ts";

/** Listens on the first address of its service's name. httpd itself resolves no names. */
const SERVER = "httpd -f -h /www -p $$(nslookup -type=a api. | sed -n 's/^Address: //p' | head -n 1):80";

/** Steps that show Docker's names between the services of an application. `image` is a busybox. */
export async function nameSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const dir = `${agent.dir}/names`;
  await Deno.mkdir(dir);
  const deploy = async (version: string, server = SERVER) => {
    const common = { image, stop_signal: "SIGKILL", environment: { VERSION: version } };
    const api = {
      ...common,
      command: ["sh", "-c", `echo ${version} >/www/version; hostname >/www/host; exec ${server}`],
      healthcheck: { test: "wget -qO- http://api/version", interval: "1s", retries: 3 },
      deploy: { replicas: 2 },
    };
    const web = {
      ...common,
      hostname: "front1",
      command: ["sh", "-c", "wget -qO /www/seen http://api/version; exec httpd -f -p 80 -h /www"],
      healthcheck: { test: "wget -qO- http://web/seen", interval: "1s", retries: 30 },
      depends_on: { api: { condition: "service_healthy" } },
    };
    await Deno.writeTextFile(`${dir}/compose.yaml`, JSON.stringify({ services: { api, web } }));
    return await agent.cli(["deploy", "--yes", "-f", `${dir}/compose.yaml`]);
  };
  const on = async (replica: string, script: string) =>
    (await agent.ok("exec", `names/${replica}`, "sh", "-c", script)).trim().split("\n");
  const get = (replica: string, urls: string[]) =>
    on(replica, urls.map((url) => `wget -qO- http://${url}`).join("&&"));
  let kept: string[] = [];

  await t.step("replicas listen on their own name, and are reached by each of Docker's names", async () => {
    const { code, err } = await deploy("v1");
    assert.equal(code, 0, err);
    kept = (await on("web", "nslookup -type=a api. 127.0.0.11")).join().match(/10\.127\.\d+\.\d+/g) ?? [];
    assert.equal(new Set(await get("web", kept.map((address) => `${address}/host`))).size, 2);
    const [id, address] = await on("api.2", "hostname; hostname -i");
    const urls = [`${id}/host`, `${address}/host`, "names-api-2/host", "front1/seen"];
    assert.deepEqual(await get("api.1", urls), [id, id, id, "v1"]);
  });

  await t.step("a new replica reaches the new revision of its dependency", async () => {
    const { code, err } = await deploy("v2");
    assert.equal(code, 0, err);
    await until("web is new", async () => (await on("web", "echo $VERSION"))[0] === "v2");
    const urls = ["web/seen", ...kept.map((address) => `${address}/version`)];
    assert.deepEqual(await get("web", urls), ["v2", "v2", "v2"]);
  });

  await t.step("a revision that serves nothing fails a health check by its own name", async () => {
    const { code, err } = await deploy("v3", "sleep 999");
    assert.notEqual(code, 0);
    assert.match(err, /health/);
    assert.deepEqual(await get("web", ["api/version"]), ["v2"]);
  });
}
