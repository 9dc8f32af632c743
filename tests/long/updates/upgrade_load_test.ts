import assert from "node:assert/strict";
import { ProxyChild } from "../../../agent/proxy/process/child.ts";
import { writeCertificate } from "../../../agent/proxy/testing/certificate.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { nginxImage } from "../../support/nginx.ts";

const IMAGE = "test/nginx:1", FLOATING = "10.77.0.100";
/** Number of requests of each run of curl. */
const BATCH = 200;
/** Flags of curl for each kind of visitor. */
const VISITORS = [["--http2", "--parallel"], ["--http1.1"], ["--http1.1", "-H", "Connection: close"]];
/** What nginx answers to a POST of its page. The proxy repeats no POST that it has sent. */
const ANSWER = "405";

Deno.test("no request by HTTPS fails while one node after the other is upgraded", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const { certFile, keyFile } = await writeCertificate(dir, "web");
  const flags = ["--cluster-tls-cert", certFile, "--cluster-tls-key", keyFile, "--proxy-workers", "2"];
  flags.push("--floating-address", FLOATING);
  const cluster = stack.use(await LiveCluster.start(2, { flags })), { agents } = cluster;
  await agents[0].load(await nginxImage(), IMAGE);
  await agents[0].spawn("--image-ref", IMAGE, "--name", "web", "--node", "n1", "--ports", "8443:80");
  for (const agent of agents) {
    await cluster.until("the site answers", async () => (await post(agent)).length === 0);
  }
  const holders = () =>
    Promise.all(
      agents.map(async ({ host }) => (await host.run("ip", "address", "show", "to", FLOATING)).stdout !== ""),
    );
  await cluster.until("a node has the floating address", async () => (await holders()).includes(true));
  const before = await holders();

  let isOver = false, requests = 0;
  const failures: string[] = [];
  const visitors = agents.flatMap((agent) =>
    VISITORS.map(async (flags) => {
      for (; !isOver; requests += BATCH) failures.push(...await post(agent, flags));
    })
  );
  try {
    for (const agent of agents) {
      await agent.end("SIGTERM");
      const [old] = await ProxyChild.all(agent.stateDir);
      old.forgetKind(); // the next agent takes it for that of another build
      await agent.run();
      await cluster.until("the old proxy has ended", () => old.pid === undefined);
      assert.deepEqual(await holders(), before);
    }
  } finally {
    isOver = true;
    await Promise.all(visitors);
  }
  console.log(`${failures.length} of ${requests} requests have failed`);
  assert.deepEqual(new Set(failures), new Set());
});

/** Sends a batch of requests through a node and the floating address, and describes those that have failed. */
async function post(agent: LiveAgent, flags: readonly string[] = []): Promise<string[]> {
  const output = await agent.curl(
    ...[
      ...flags,
      "-k",
      "-H",
      "Host: web",
      "-d",
      "text",
      "-o",
      "/dev/null",
      "-w",
      "%{http_code}%{errormsg}\n",
    ],
    `https://{127.0.0.1,${FLOATING}}:8443/?[1-${BATCH / 2}]`,
  );
  return output.trim().split("\n").filter((line) => line !== ANSWER).map((line) =>
    `${agent.name} ${flags}: ${line}`
  );
}
