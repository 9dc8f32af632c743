import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { stopProxies } from "../../../agent/proxy/process/child.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { ECHO_COMMAND, echoImage } from "../../e2e/support/echo_workload.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, LiveCluster, memberOf, step } from "../../e2e/support/live_cluster.ts";
import { DEADLINE_MS } from "../../support/until.ts";

/**
 * Returns status, a line feed and the body of a response on port 8080 of this node; status 000 without one.
 */
async function ask(agent: LiveAgent, host: string, path = "/", ...args: string[]): Promise<string> {
  const text = await agent.curl(
    ...["-w", "\n%{http_code}", "-H", `Host: ${host}`, ...args, `http://127.0.0.1:8080${path}`],
  );
  const at = text.lastIndexOf("\n");
  return `${text.slice(at + 1)}\n${text.slice(0, at)}`;
}

Deno.test("the proxies of a cluster select the response by host name", async (test) => {
  await using cluster = await LiveCluster.start(2, {
    flags: ["--profile", "lan", "--trusted-proxy", "127.0.0.0/8"],
  });
  const { agents } = cluster;
  const [n1, n2] = agents;
  await Promise.all(agents.map((agent) => agent.load(echoImage(), "test/echo:1")));
  await n2.load(busyboxImage(), "test/web:1");
  const spawnEcho = (...args: string[]) =>
    n1.spawn("--image", "test/echo:1", "--ports", "8080:8080", ...args, "--", ...ECHO_COMMAND);
  const everywhere = (host: string, answer: RegExp) =>
    cluster.until(`${host} gets ${answer} from every node`, async () => {
      const all = await Promise.all(agents.map((agent) => agent.request({ port: 8080, headers: { host } })));
      return all.every(({ status, text }) => answer.test(`${status}\n${text}`));
    });
  let shop = "";

  await step(test, "a workload responds at its name and its domains through every node", async () => {
    const domains = ["--domain", "Shop.Example.org", "--domain", "shop.test"];
    const more = ["--idle-timeout", "1s", "--ports", "8081:8080/h2c"];
    shop = await spawnEcho("--name", "shop", "--node", "n2", ...domains, ...more);
    await everywhere("shop.example.com", /^200\n/);
    for (const agent of agents) {
      for (const host of [`${shop}.example.com.`, "shop", "shop.example.org", "SHOP.test:8080"]) {
        assert.match(await ask(agent, host), /^200\n/, host);
      }
      assert.match(
        await ask(agent, "shpo.example.com"),
        /^404\n.*no workload answers to \\"shpo\.example\.com/,
      );
      for (const host of ["www.shop.test", "shop.example.net", "127.0.0.1:8080"]) {
        assert.match(await ask(agent, host), /^421\n.*is not a host name of this cluster/, host);
      }
      const { code, err } = await agent.cli(["spawn", "--image", "test/echo:1", "--domain", "shop.test"]);
      assert.equal(code, 1);
      assert.match(err, new RegExp(`the domain "shop\\.test" belongs to ${shop}`));
    }
  });

  await step(test, "a workload gets HTTP/2 on a port with /h2c, through every node", async () => {
    for (const agent of agents) {
      const url = "http://127.0.0.1:8081/";
      assert.equal(await agent.curl("--http2-prior-knowledge", "-H", "Host: shop", url), "h2");
      assert.match((await agent.cli(["list"])).out, / 8080:8080,8081:8080\/h2c /);
    }
  });

  await step(
    test,
    "a trusted proxy's client address and the idle timeout apply through every node",
    async () => {
      const told = ["-H", "X-Forwarded-For: 203.0.113.7", "-H", "X-Forwarded-Proto: https"];
      for (const agent of agents) {
        const seen = await ask(agent, "shop.test", "/", ...told);
        assert.match(seen, /^x-forwarded-for: 203\.0\.113\.7$/im);
        assert.match(seen, /^x-forwarded-proto: https$/im);
        // The workload pauses within its response until a file exists. This test never creates the file, so
        // the idle timeout ends the response.
        assert.equal(await ask(agent, "shop.test", "/down", "-w", "\n%{exitcode}"), "18\nfirst\n");
      }
    },
  );

  await step(test, "a sleeping workload keeps its files, and wakes for requests on every node", async () => {
    const id = await spawnEcho("--name", "wiki", "--node", "n2", "--sleep-after", "1s");
    await everywhere("wiki", /^200\n/);
    assert.equal(await ask(n1, "wiki", "/go"), "200\ngone\n");
    await cluster.until("it sleeps", async () => (await findOn(n1, id))?.status === "sleeping");
    // This response ends only if the file that the earlier request has created exists.
    const answers = await Promise.all([n1, n2, n1, n2].map((agent) => ask(agent, "wiki", "/down")));
    assert.deepEqual(answers, Array(4).fill("200\nfirst\nlast\n"));
    await cluster.until("it sleeps again", async () => (await findOn(n1, id))?.status === "sleeping");
    assert.equal(await n1.ok("exec", id, "ls", "/tmp/go"), "/tmp/go\n");
    await n1.ok("stop", id, "--grace", "0");
  });

  await step(
    test,
    "connections through another node wake a workload, and wait until it listens",
    async () => {
      const member = ["--image", "test/web:1", "--network", "den", "--stop-timeout", "0"];
      const sleeper = ["--name", "db", "--node", "n2", "--publish", "9432:5432", "--sleep-after", "1s"];
      // Longer than the timeout for connecting to a workload that is awake.
      const script = "sleep 6; echo awake >/tmp/index.html; exec busybox httpd -f -p 5432 -h /tmp";
      const db = await n1.spawn(...member, ...sleeper, "--", "sh", "-c", script);
      const web = await n1.spawn(...member, "--node", "n1");
      await cluster.until("it sleeps", async () => (await findOn(n1, db))?.status === "sleeping");
      const answers = await Promise.all([
        n1.ok("exec", web, "busybox", "wget", "-qO-", "http://db:5432/"),
        ...["127.0.0.1", TestLan.address(0), TestLan.address(1)].map((host) =>
          n1.curl(`http://${host}:9432/`)
        ),
      ]);
      assert.deepEqual(answers, Array(4).fill("awake\n"));
      await cluster.until("it sleeps again", async () => (await findOn(n1, db))?.status === "sleeping");
      for (const id of [db, web]) await n1.ok("stop", id, "--grace", "0");
    },
  );

  await step(
    test,
    "every node returns 503 for a crashed workload and 404 for a stopped one",
    async () => {
      const args = ["--image", "test/web:1", "--ports", "8080:8080", "--name", "broken", "--node", "n2"];
      const id = await n1.spawn(...args, "--", "sh", "-c", "exit 3");
      await everywhere(
        "broken.example.com",
        /^503\n.*the workload at \\"broken.example.com\\" is restarting after exit code 3, next attempt in \d+ s"/,
      );
      assert.match(await ask(n1, "broken.example.com", "/", "-I"), /^503\n[^]*^retry-after: \d+/im);
      await n1.ok("stop", id, "--grace", "0");
      await everywhere("broken.example.com", /^404\n/);
    },
  );

  await step(
    test,
    "a restarted agent serves no client before it knows the other nodes' workloads",
    async () => {
      const here = await spawnEcho("--node", "n1");
      await everywhere(`${here}.example.com`, /^200\n/);
      await n1.end("SIGTERM");
      const firstStatus = async () => {
        // Without the growing pauses of `until`, so that it arrives in the first moments of the port.
        for (const late = AbortSignal.timeout(DEADLINE_MS); !late.aborted; await setTimeout(5)) {
          const { status } = await n1.request({ port: 8080, headers: { host: "shop.example.com" } });
          if (status !== 0) return status;
        }
      };
      const [status] = await Promise.all([firstStatus(), n1.run()]);
      assert.equal(status, 200);
      assert.match(await ask(n1, "shop.example.com"), /^200\n/);
    },
  );

  await step(test, "the other nodes serve a failed agent's workload until its proxy ends", async () => {
    await n2.end("SIGKILL");
    await cluster.until("n2 counts as failed", async () => (await memberOf(n1, "n2"))?.status === "failed");
    assert.match(await ask(n1, "shop.test"), /^200\n/);
    await stopProxies(n2.stateDir, 0);
    await cluster.until("n1 answers 503", async () => {
      const { status, text } = await n1.request({ port: 8080, headers: { host: "shop.test" } });
      return status === 503 && text.includes("is on a node that cannot be reached");
    });
    await n2.run();
    await everywhere("shop.test", /^200\n/);
    assert.equal((await findOn(n1, shop))?.node, "n2");
  });
});
