/** The morning after, on three real agents: what `apps` and `events` say of a night is what a client has seen. Part of `make test-long NAME=clusters`. */

import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { Browser } from "../../support/browser.ts";
import { busyboxImage } from "../../support/images.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";

const IMAGE = "test/web:1";
/** Serves until the file /tmp/leak appears, and then fills its memory. */
const SERVE =
  "httpd -p 8080 -h /www; until rm /tmp/leak 2>/dev/null; do sleep 0.2; done; exec tail /dev/zero";
/** Interval of the client's requests, and the time that it gives each; milliseconds. */
const [PROBE_MS, TIMEOUT_MS] = [100, 1_000];

/** An incident in `apps --json`. */
interface Incident {
  kind: string;
  node?: string;
  startedAt: string;
  endedAt: string | null;
  outageMs: number;
}

function compose(command: string): string {
  const healthcheck = {
    test: ["CMD", "wget", "-qO/dev/null", "http://127.0.0.1:8080/"],
    interval: "2s",
    timeout: "10s",
  };
  const web = {
    image: IMAGE,
    command: ["sh", "-c", command],
    ports: ["8080:8080"],
    mem_limit: "32m",
    memswap_limit: "32m",
    restart: "always",
    stop_signal: "SIGKILL",
    healthcheck,
  };
  return JSON.stringify({ name: "shop", services: { web } });
}

/** A client that keeps asking for the page through one node. */
class Client implements AsyncDisposable {
  /** When each request that got the page was sent and answered, milliseconds since the epoch. */
  readonly served: { sentMs: number; answeredMs: number }[] = [];
  #isOver = false;
  readonly #running: Promise<void>;

  constructor(agent: LiveAgent) {
    this.#running = (async () => {
      while (!this.#isOver) {
        const sentMs = Date.now(),
          { status } = await agent.request({
            port: 8080,
            headers: { host: "shop.localhost" },
            timeoutMs: TIMEOUT_MS,
          });
        if (status === 200) this.served.push({ sentMs, answeredMs: Date.now() });
        await sleep(PROBE_MS);
      }
    })();
  }

  /** Returns the longest time since `fromMs` between two pages. */
  longestGap(fromMs: number): { fromMs: number; toMs: number } {
    return this.served.slice(1).map(({ answeredMs }, i) => ({
      fromMs: this.served[i].sentMs,
      toMs: answeredMs,
    }))
      .filter(({ toMs }) => toMs > fromMs).reduce((a, b) => b.toMs - b.fromMs > a.toMs - a.fromMs ? b : a);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isOver = true;
    await this.#running;
  }
}

Deno.test("after a bad night and a restart of all agents, every node says what happened", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const { agents, lan } = cluster, [n1] = agents, file = `${n1.dir}/compose.yaml`;
  for (const agent of agents) await agent.load(busyboxImage(), IMAGE);
  const deploy = async (command: string) => {
    await Deno.writeTextFile(file, compose(command));
    return await n1.cli(["deploy", "-f", file]);
  };
  const first = await deploy(SERVE);
  assert.equal(first.code, 0, first.err);
  const [{ id, node }] = await listOn(n1);
  const victim = agents.find(({ name }) => name === node)!,
    others = agents.filter((agent) => agent !== victim);
  const untilEnded = (kind: string) =>
    Promise.all(
      others.map((agent) =>
        cluster.until(`${agent.name} reports the end of "${kind}"`, async () => {
          const { incidents = [] } = JSON.parse(
            (await agent.call("hypercore.v1.HistoryService/ListIncidents")).text,
          );
          return incidents.some((each: { kind: string; endedAtMs?: string }) =>
            each.kind === kind && each.endedAtMs
          );
        })
      ),
    );
  await using client = new Client(others[0]);
  const untilServed = (sinceMs = Date.now()) =>
    cluster.until("the client gets the page", () => client.served.some(({ sentMs }) => sentMs > sinceMs));
  const at = { leak: 0, update: 0, updated: 0, cut: 0, dead: 0, stop: 0 };

  await step(t, "the service runs out of memory, and an update fails", async () => {
    await untilServed();
    at.leak = Date.now();
    await victim.touch(id, "/tmp/leak");
    await untilEnded("out-of-memory");
    await untilServed();
    at.update = Date.now();
    assert.notEqual((await deploy("exit 3")).code, 0);
    await untilEnded("failed-update");
    // Only one node knows this event, and that node may be the one that dies next.
    for (const agent of others) {
      await cluster.until(
        `${agent.name} has the event of the failed update`,
        async () =>
          /revision 2 of application "shop" failed/.test(
            await agent.ok("events", "--since", "1h", "--until", "0s"),
          ),
      );
    }
    at.updated = Date.now();
  });

  await step(t, "its node dies, and all agents restart", async () => {
    await untilServed();
    at.cut = Date.now();
    await lan.unplug([agents.indexOf(victim)]);
    at.dead = Date.now();
    await victim.killMachine();
    await untilEnded("node-down");
    await untilServed();
    await client[Symbol.asyncDispose]();
    at.stop = Date.now();
    for (const agent of others) await agent.end("SIGTERM");
    await Promise.all(others.map((agent) => agent.run()));
    await cluster.isWhole(others);
  });

  const check = async (agent: LiveAgent) => {
    const incidents: Incident[] = JSON.parse(await agent.ok("apps", "shop", "--json")).incidents;
    const text = await agent.ok("apps", "shop"),
      events = await agent.ok("events", "--since", "1h", "--until", "0s", "shop");
    const night = incidents.map((each) => ({
      ...each,
      startMs: Date.parse(each.startedAt),
      endMs: Date.parse(each.endedAt ?? ""),
    }))
      .filter(({ startMs }) => startMs < at.stop).sort((a, b) => a.endMs - b.endMs);
    assert.deepEqual(night.map(({ kind }) => kind), ["out-of-memory", "failed-update", "node-down"], text);
    const [oom, update, death] = night, gap = client.longestGap(at.cut);
    console.log(
      `${agent.name} reports an outage of ${death.outageMs} ms; the client got no page for ${
        gap.toMs - gap.fromMs
      } ms`,
    );
    assert.ok(at.leak <= oom.startMs && oom.endMs <= at.update && oom.outageMs > 0, text);
    assert.ok(at.update <= update.startMs && update.endMs <= at.updated && update.outageMs === 0, text);
    // It begins when the node was last heard, and not when that was noticed. It ends when the new container is healthy.
    const noticedMs = Date.parse(
      new RegExp(`^(\\S+) {2}${node} .*(failed|no heartbeats)$`, "m").exec(events)?.[1] ?? "",
    );
    const spawnedMs = Date.parse([...events.matchAll(/^(\S+) .* spawned {2}shop\/web\.1/gm)].at(-1)![1]);
    assert.ok(
      death.startMs <= at.dead && at.dead < noticedMs && spawnedMs <= death.endMs && death.endMs <= at.stop,
      `${text}${events}`,
    );
    assert.ok(
      death.startMs < gap.toMs && gap.fromMs < noticedMs && noticedMs < gap.toMs,
      JSON.stringify({ death, gap }),
    );
    assert.equal(death.outageMs, death.endMs - death.startMs);
    assert.match(
      text,
      new RegExp(`"web" ran out of memory on node ${node} and was killed.\n +The cluster restarted it.`),
    );
    // The node's outage begins when the node was last heard, which can be shortly before the update has ended.
    const updateImpact = death.startMs < update.endMs
      ? "The update caused no outage, but another incident at the same time did."
      : "There was no outage.";
    assert.match(
      text,
      new RegExp(
        `The update to revision 2 failed: .*exit code 3.\n +The cluster rolled back to revision 1.\n +${updateImpact}`,
      ),
    );
    assert.match(
      text,
      new RegExp(
        `Node ${node}, which ran "web", stopped responding.\n +The cluster started "web" on n\\d.\n +web +down for up to`,
      ),
    );
    assert.match(events, /oom-killed {2}shop\/web\.1(.*\n)+.*revision 2 of application "shop" failed/);
    assert.ok(!events.includes(` ${id}`), events);
    return { text, events, death, gap, updateImpact };
  };

  await step(t, "the survivors tell it as the client has seen it", async () => {
    const { death, gap } = await check(others[0]);
    // The client's node needs a moment to apply the new route, and the client one to try it.
    const pages = client.served.filter(({ sentMs, answeredMs }) =>
      sentMs > at.dead && answeredMs < death.endMs - TIMEOUT_MS
    );
    assert.deepEqual(pages, [], "the client got pages during the reported outage");
    assert.ok(
      death.startMs <= gap.fromMs + TIMEOUT_MS + PROBE_MS,
      "the client's outage began before the reported one",
    );
    await check(others[1]);
  });

  await step(t, "so does the start page of the dashboard, with one click at most", async () => {
    const { updateImpact } = await check(others[0]);
    await using browser = await Browser.start((...command) => others[0].host.spawn(...command));
    const page = await browser.open((await others[0].ok("dashboard")).trim());
    const period = "\\s+\\w+ [\\d:]{8}[^\\n]*\\s+";
    await page.sees(new RegExp(`${node} failed${period}shop/web\\s+down for up to \\d.*\\s+shop: Node`));
    if ((await page.text()).includes("Show earlier incidents")) await page.click("Show earlier incidents");
    await page.sees(
      new RegExp(`Failed update${period}shop: .*rolled back to revision 1. ${updateImpact}`),
    );
    await page.sees(new RegExp(`Out of memory${period}shop/web\\s+down for about \\d.*\\s+shop: "web"`));
  });

  await step(t, "so does the dead node after its return", async () => {
    await victim.loseState();
    await lan.plug([agents.indexOf(victim)]);
    await victim.run();
    await cluster.until(
      "it has caught up",
      async () =>
        /stopped responding/.test(await victim.ok("apps", "shop")) &&
        /no heartbeats|member {2}failed/.test(
          await victim.ok("events", "--since", "1h", "--until", "0s", "shop"),
        ),
    );
    const { text, events } = await check(victim);
    console.log(`${text}\n${events}`);
  });

  /** Returns the deaths of nodes since a time, as an agent reports them. */
  const deathsSince = async (agent: LiveAgent, sinceMs: number) => {
    const incidents: Incident[] = JSON.parse(await agent.ok("apps", "shop", "--json")).incidents;
    return incidents.filter(({ kind, endedAt }) =>
      kind === "node-down" && (endedAt === null || Date.parse(endedAt) > sinceMs)
    );
  };

  await step(t, "a node that was cut off takes back what it has concluded", async () => {
    // The node that has returned may start its own container again. Either of the two can be the one that ends.
    await cluster.until(
      "one container is left",
      async () =>
        /runs on node[^]* stopped {2}shop\/web\.1/.test(
          await victim.ok("events", "--since", "1h", "--until", "0s", "shop"),
        ),
    );
    const bystander = agents.find((agent) => agent.shimPids(id).length === 0)!;
    await cluster.until(
      "it knows where the container runs",
      async () => (await listOn(bystander))[0].node !== bystander.name,
    );
    const cutMs = Date.now();
    await lan.unplug([agents.indexOf(bystander)]);
    await cluster.until(
      "it blames another node",
      async () => /without a majority/.test(await bystander.ok("apps", "shop")),
    );
    await lan.plug([agents.indexOf(bystander)]);
    await cluster.isWhole();
    await cluster.until("it knows better", async () => (await deathsSince(bystander, cutMs)).length === 0);
  });

  await step(t, "a power failure of all nodes, which none has seen, gets bounds", async () => {
    await Promise.all(agents.map((agent) => agent.killMachine()));
    const deadMs = Date.now();
    for (const agent of agents) await agent.loseState();
    const bootMs = Date.now();
    await Promise.all(agents.map((agent) => agent.run()));
    for (const agent of agents) {
      await cluster.until(`${agent.name} reports it`, async () => {
        const [{ startedAt = "", endedAt = null, outageMs = 0 } = {}, further] = await deathsSince(
          agent,
          deadMs,
        );
        return further === undefined && endedAt !== null && Date.parse(startedAt) <= deadMs &&
          outageMs >= bootMs - deadMs;
      });
    }
    console.log(await victim.ok("apps", "shop"));
  });

  await step(t, "a service that has waited for its node's reboot was started again", async () => {
    await cluster.isWhole();
    const site = {
      image: IMAGE,
      command: ["sleep", "1000"],
      volumes: ["data:/data"],
      restart: "always",
      stop_signal: "SIGKILL",
    };
    await Deno.writeTextFile(
      file,
      JSON.stringify({ name: "blog", services: { site }, volumes: { data: {} } }),
    );
    await n1.ok("deploy", "-f", file);
    const { node } = (await listOn(n1)).find(({ name }) => name.startsWith("blog/"))!;
    const host = agents.find(({ name }) => name === node)!;
    await host.killMachine();
    for (const agent of agents.filter((each) => each !== host)) {
      await cluster.until(
        `${agent.name} waits for ${node}`,
        async () => /The cluster waits for/.test(await agent.ok("apps", "blog")),
      );
    }
    await host.loseState();
    await host.run();
    for (const agent of agents) {
      await cluster.until(
        `${agent.name} reports the end`,
        async () => /site +down for (?!.*so far)/.test(await agent.ok("apps", "blog")),
      );
      const text = await agent.ok("apps", "blog");
      assert.match(text, new RegExp(`There was no failover: ${node} came back and started "site" again.`));
      assert.doesNotMatch(text, /kept running/);
    }
  });
});
