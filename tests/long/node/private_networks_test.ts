import assert from "node:assert/strict";
import { debianLayer } from "../../support/debian_layer.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn } from "../../e2e/support/live_cluster.ts";

const IMAGE = "test/web:1";
/** Address of the name server in the default subnet. */
const NAME_SERVER = "192.168.127.1";
const OUTSIDE = "10.91.0.2";
/** Timeouts of requests that should succeed, long enough for a busy machine, and of those that should fail; seconds. */
const [PATIENT_S, BRIEF_S] = [30, 5];

/** Returns the first word of the page that a workload gets from each host; empty where it cannot connect. */
async function pages(
  agent: LiveAgent,
  id: string,
  hosts: readonly string[],
  seconds = PATIENT_S,
): Promise<string[]> {
  const script = `for host; do echo "$(/usr/bin/curl -s -m ${seconds} http://$host:8080/ | head -c 5)"; done`;
  const { out } = await agent.cli(["exec", id, "sh", "-c", script, "sh", ...hosts]);
  return out.split("\n").slice(0, -1);
}

Deno.test("members of a private network reach each other by name, also while the agent is away", async () => {
  await using agent = await LiveAgent.start();
  const layer = await debianLayer({ programs: ["/usr/bin/curl", "/usr/bin/getent"] });
  await agent.load(busyboxImage({ layers: [layer] }), IMAGE);
  const spawn = (...flags: string[]) => agent.spawn("--image-ref", IMAGE, "--mem", "64", ...flags);
  const [db, app, outsider, wiki] = await Promise.all([
    spawn("--name", "db", "--network", "shop"),
    spawn("--network", "ops", "--network", "shop"),
    spawn("--name", "outsider", "--network", "ops"),
    spawn("--name", "wiki", "--network", "shop", "--sleep-after", "1s"),
  ]);
  await until("db answers", async () => (await pages(agent, app, ["db"], BRIEF_S))[0] === "Hello");
  const names = ["db.shop", "db.shop.internal", "outsider"];
  assert.deepEqual(await pages(agent, app, names), names.map(() => "Hello"));
  const address = (await agent.ok("exec", app, "/usr/bin/getent", "hosts", "db")).split(" ")[0];
  assert.match(address, /^10\.127\./);
  assert.deepEqual(await pages(agent, outsider, ["db", "db.shop", address], BRIEF_S), ["", "", ""]);
  await until("wiki sleeps", async () => (await findOn(agent, wiki))?.status === "sleeping");
  assert.deepEqual(await pages(agent, app, ["wiki"]), ["Hello"]);

  // BusyBox's ping needs NET_RAW.
  const service = {
    image: IMAGE,
    healthcheck: { test: "true", interval: "1s" },
    stop_signal: "SIGKILL",
    mem_limit: "64m",
  };
  const services = {
    front: { ...service, networks: ["default", "back"] },
    back: { ...service, networks: ["back"] },
  };
  await Deno.writeTextFile(
    `${agent.dir}/compose.yaml`,
    JSON.stringify({ services, networks: { back: { internal: true } } }),
  );
  await agent.ok("deploy", "-p", "site", "-f", `${agent.dir}/compose.yaml`);
  await using outside = await TestHost.create();
  await agent.host.connect(outside, { address: "10.91.0.1", peerAddress: OUTSIDE, isDefault: false });
  const pings = async (from: string, to: string, seconds = PATIENT_S) =>
    (await agent.cli(["exec", `site/${from}`, "busybox", "ping", "-c1", `-W${seconds}`, to])).code === 0;
  assert.deepEqual(
    await Promise.all([pings("back", "front"), pings("front", OUTSIDE), pings("back", OUTSIDE, 1)]),
    [true, true, false],
  );

  const guest = (await agent.host.guestNetns()).find((name) => name.includes(app))!;
  const inApp = ["netns", "exec", guest];
  const open = agent.host.spawn("ip", [...inApp, "busybox", "nc", address, "8080"], {
    stdin: "piped",
    stdout: "piped",
  });
  await until("a connection is open", async () => {
    const established = ["ss", "-Hnt", "state", "established", "dst", address];
    return (await agent.host.run("ip", ...inApp, ...established)).stdout !== "";
  });
  await agent.end("SIGKILL");
  const request = [...inApp, "curl", "-s", "-m", `${PATIENT_S}`, `http://${address}:8080/`];
  assert.match((await agent.host.run("ip", ...request)).stdout, /^Hello/);
  // Names resolve even before containerd responds to the new agent process.
  const { containerdPid } = agent;
  Deno.kill(containerdPid, "SIGSTOP");
  const script = new URL("../../support/first_answer.ts", import.meta.url).pathname;
  const deno = [Deno.execPath(), "run", "-A", "--no-check", "--unstable-net", script, NAME_SERVER, "db"];
  const client = agent.host.spawn("ip", [...inApp, ...deno], { stdin: "null", stdout: "null" });
  const answered = client.status.finally(() => Deno.kill(containerdPid, "SIGCONT"));
  const [, { success }] = await Promise.all([agent.run(), answered]);
  assert.ok(success);
  assert.deepEqual(await pages(agent, app, ["db", address]), ["Hello", "Hello"]);
  const writer = open.stdin.getWriter();
  await writer.write(new TextEncoder().encode("GET / HTTP/1.0\r\n\r\n"));
  assert.match(await new Response(open.stdout).text(), /Hello/);
  await writer.abort();
  await open.status;
  await agent.ok("stop", db);
  assert.deepEqual(await pages(agent, app, ["db", address], BRIEF_S), ["", ""]);
});
