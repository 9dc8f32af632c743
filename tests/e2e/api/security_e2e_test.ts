import assert from "node:assert/strict";
import { ApiByCurl, IMAGE, startWithImage } from "../support/api_by_curl.ts";
import { allArguments } from "../support/processes.ts";

const API = "http://127.0.0.1:8000";
const HTTP = "http://127.0.0.1:8001";
const JSON_TYPE = "content-type: application/json";
const SECRET = "hunter2-5f2b8c";

Deno.test("values of environment variables are never shown", async () => {
  await using agent = await startWithImage(["--log-level", "debug"]);
  const api = new ApiByCurl(agent);
  const env = [`PASSWORD=${SECRET}`];
  const id = await api.spawn({ env, name: "web" });
  assert.equal((await agent.ok("exec", id, "sh", "-c", "echo $PASSWORD")).trim(), SECRET);
  // Besides the running workload, one spawn that fails and one that is rejected.
  const failing = await api.call("Spawn", { image_ref: IMAGE, memory: 64, env, args: ["/nonexistent"] });
  const refused = await api.call("Spawn", { image_ref: IMAGE, env: [`PASS WORD=${SECRET}`, SECRET] });
  assert.equal(refused.code, "invalid_argument");
  const bearer = ["-H", `authorization: Bearer ${api.token}`];
  const body = ["-H", JSON_TYPE, "-d", JSON.stringify({ id })];
  const shown: Record<string, string> = {
    "a failed spawn": JSON.stringify(failing),
    "a refused spawn": JSON.stringify(refused),
    "List": JSON.stringify(await api.call("List", {})),
    "Inspect": await agent.curl(...bearer, ...body, `${API}/hypercore.v1.WorkloadService/Inspect`),
    "/list": await agent.curl(...bearer, `${HTTP}/list`),
    "/metrics": await agent.curl(...bearer, `${HTTP}/metrics`),
    "hypercore list": await agent.ok("list", "--json"),
    "hypercore list as a table": await agent.ok("list"),
    "hypercore inspect": await agent.ok("inspect", id, "--json"),
    "arguments of processes": allArguments(),
  };
  await api.call("Stop", { id, grace_ms: 0 });
  await agent.end("SIGTERM");
  shown["the agent's log"] = await Deno.readTextFile(agent.logFile);
  for (const [what, text] of Object.entries(shown)) {
    assert(!text.includes(SECRET), `${what} shows it: ${text}`);
  }
  assert(shown.Inspect.includes("PASSWORD=***"), shown.Inspect);
});
