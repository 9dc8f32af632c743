import assert from "node:assert/strict";
import { TestLan } from "../../support/lan.ts";
import { busyboxImage } from "../../support/images.ts";
import type { ListedMember } from "../support/listed.ts";
import { LiveAgent } from "../support/live_agent.ts";
import {
  aliveNames,
  hasFailedInGossip,
  isWhole,
  joinAddress,
  memberOf,
  step,
} from "../support/live_cluster.ts";
import { refuses } from "./refusals.ts";
import { until } from "../../support/until.ts";

const HOSTS = 4;
/** Timeout for all responses to a query, milliseconds. */
const ANSWER_MS = 6_000;

Deno.test("three agents form a cluster with the first one's tokens", async (test) => {
  await using undo = new AsyncDisposableStack();
  const lan = undo.use(await TestLan.create(HOSTS));
  const prepare = async (i: number, ...flags: string[]) =>
    undo.use(
      await LiveAgent.prepare({
        host: lan.hosts[i],
        name: `n${i + 1}`,
        flags: ["--cluster-bind-addr", `${TestLan.address(i)}:7946`, "--profile", "lan", ...flags],
      }),
    );
  // The other nodes inherit the flag, so a killed agent's workload stays on its node.
  const n1 = await prepare(0, "--no-respawn-on-node-failure");
  await n1.run();

  await step(
    test,
    "an agent that gossips beyond loopback creates keys and does not log them",
    async () => {
      const log = await Deno.readTextFile(n1.logFile);
      const [, key] = /^(\S+) \(primary\)\n$/.exec(await n1.ok("gossip", "keys", "show"))!;
      assert.equal(Uint8Array.fromBase64(key).length, 32);
      assert.match(log, /hypercore node join-token create/);
      assert(!log.includes(key));
      for (const file of ["gossip.keyring", "cluster.keyring"]) {
        const { mode } = await Deno.stat(`${n1.dataDir}/${file}`);
        assert.equal(mode! & 0o777, 0o600);
      }
    },
  );

  await step(
    test,
    "an agent that joins without a valid token exits with 1 and one error",
    async () => {
      const key = (await n1.ok("gossip", "keys", "show")).split(" ")[0];
      const { id, join } = JSON.parse(await n1.ok("node", "join-token", "create", "--ttl", "10m", "--json"));
      assert.match(await n1.ok("node", "join-token", "list"), new RegExp(`^${id} +0/1 `, "m"));
      assert.equal(await n1.ok("node", "join-token", "remove", id), `${id}\n`);
      const attempts: [string[], RegExp][] = [
        [
          ["--join", TestLan.address(0)],
          /Cannot join .*10\.77\.0\.1.* not a member yet; run .*join-token create.*HYPERCORE_JOIN_TOKEN/,
        ],
        [["--encrypt", key, "--join", TestLan.address(0)], /Cannot join .* not a member yet/],
        [["--join", join], /Cannot join .*the join token is unknown, has expired or is used up/],
      ];
      for (const [flags, reason] of attempts) {
        const stranger = await prepare(3, ...flags);
        const { code, err, out } = await stranger.runToEnd();
        assert.deepEqual([code, out, err.match(/^\S+ error /gm)?.length], [1, "", 1], err);
        assert.match(err, reason);
      }
    },
  );

  const seed = await joinAddress(n1, { uses: 2 });
  const n2 = await prepare(1, "--join", seed);
  const [seedToken, seedAddress] = seed.split("@");
  const n3 = await prepare(2, "--join", seedAddress);
  n3.wrapper = ["env", `HYPERCORE_JOIN_TOKEN=${seedToken}`];
  // The token in n2's flag must take precedence over this one, which the cluster does not know.
  n2.wrapper = ["env", `HYPERCORE_JOIN_TOKEN=hcj_${"a".repeat(32)}`];
  const agents = [n1, n2, n3];
  let ids: string[] = [];
  /**
   * State that a failing command must not change. The status of members is excluded, because it can change
   * independently.
   */
  const facts = async () => {
    const members: ListedMember[] = JSON.parse(await n1.ok("node", "list", "--json"));
    const rings = await Promise.all(
      [n1, n2].map(async (agent) => await agent.ok("gossip", "keys", "show", "--json")),
    );
    return { members: members.map(({ name, cordoned }) => ({ name, cordoned })), rings };
  };

  await step(test, "agents started before their seed join it later", async () => {
    await n1.end("SIGTERM");
    const joining = Promise.all([n2.run(), n3.run()]);
    await until(
      "n2 waits",
      async () => /cannot join the cluster yet/.test(await Deno.readTextFile(n2.logFile)),
    );
    await n1.run();
    await joining;
    await isWhole(agents);
    await Promise.all([n1, n2].map((agent) => agent.end("SIGTERM")));
    await n2.run();
    await n1.run();
    await isWhole(agents);
    const commandLine = await Deno.readTextFile(`/proc/${n2.pid}/cmdline`);
    assert.match(commandLine, /--join\0\*+@/, "the process list hides the key");
    ids = await Promise.all(agents.map(async (agent) => (await memberOf(agent, agent.name))!.id));
    assert.equal(new Set(ids).size, 3);
    assert.deepEqual(processesWith(seedToken), [n3.pid], "no child inherits HYPERCORE_JOIN_TOKEN");
    assert(!(await Deno.readTextFile(n3.logFile)).includes(seedToken));
    for (const agent of agents) {
      const members = await Promise.all(agents.map(({ name }) => memberOf(agent, name)));
      assert.deepEqual(members.map((member) => member?.id), ids);
      assert.deepEqual(
        members.map((member) => member?.address),
        [0, 1, 2].map((i) => `${TestLan.address(i)}:7946`),
      );
      assert(members.every((member) => member?.kind === "hypercore" && member.status === "alive"));
      assert.equal(members.filter((member) => member?.isSelf).length, 1);
    }
  });

  await n3.load(busyboxImage(), "test/web:1");
  const id = await n3.spawn("--image", "test/web:1", "--ports", "8080:8080");
  await until("n1 serves it", async () => /Hello/.test(await n1.page(id)));

  await step(test, "an agent that gets SIGTERM leaves, and the proxies forward without agents", async () => {
    await n3.end("SIGTERM");
    assert.equal(await goneAs(n1, "n3"), "left");
    assert.match(await n1.page(id), /Hello/);
    assert.equal(await goneAs(n2, "n3"), "left");
    // The first request of n2's proxy, so it needs a handshake.
    n2.signal("SIGSTOP");
    assert.match(await n2.page(id).finally(() => n2.signal("SIGCONT")), /Hello/);
    const left = (await n1.list()).find((workload) => workload.id === id);
    assert.equal(left?.status, "unreachable");
  });

  await step(
    test,
    "a restarted agent rejoins from its snapshot, without --join, as the same node",
    async () => {
      const { flags } = n3;
      n3.flags = flags.filter((flag) => flag !== "--join" && flag !== seedAddress);
      await n3.run();
      n3.wrapper = [];
      await isWhole(agents);
      assert.equal((await memberOf(n1, "n3"))?.id, ids[2]);
      await until("n1 serves it again", async () => /Hello/.test(await n1.page(id)));
    },
  );

  await step(test, "a killed agent counts as failed until it restarts", async () => {
    await n3.end("SIGKILL");
    await until("n1 sees it failed", () => hasFailedInGossip(n1, "n3"));
    assert.equal((await memberOf(n1, "n3"))?.status, "failed");
    await refuses(n1, [
      ...["cordon", "drain"].map((verb) => ({
        args: ["node", verb, "n3", "--json"],
        code: 1 as const,
        err: /: Cannot reach node "n3": connection refused$/m,
      })),
      {
        args: ["move", id, "--to", "n1"],
        code: 1,
        err: new RegExp(`"${id}": its node "n3" is unreachable$`, "m"),
      },
      {
        args: ["gossip", "rtt", "n2", "n3"],
        code: 1,
        err: /Cannot tell the round-trip time to "n2": "n3" is failed$/m,
      },
    ], facts);
    await n3.run();
    await isWhole(agents);
    assert.equal((await memberOf(n1, "n3"))?.id, ids[2]);
    await until("n2 serves it again", async () => /Hello/.test(await n2.page(id)));
  });

  await step(
    test,
    "a node that restarts at another address keeps its identity and workloads",
    async () => {
      await n3.end("SIGKILL");
      const address = "10.77.0.30";
      const host = lan.hosts[2];
      await host.run("ip", "address", "delete", `${TestLan.address(2)}/24`, "dev", "lan0");
      await host.run("ip", "address", "add", `${address}/24`, "dev", "lan0");
      n3.flags = n3.flags.map((flag) => flag === `${TestLan.address(2)}:7946` ? `${address}:7946` : flag);
      await n3.run();
      await isWhole(agents);
      for (const agent of agents) {
        await until(`${agent.name} knows the address`, async () => {
          return (await memberOf(agent, "n3"))?.address === `${address}:7946`;
        });
        assert.equal((await memberOf(agent, "n3"))?.id, ids[2]);
        await until(`${agent.name} serves it`, async () => /Hello/.test(await agent.page(id)));
      }
    },
  );

  await step(
    test,
    "force-leave marks a failed node as left, --prune removes it, and a restart brings it back",
    async () => {
      await refuses(n1, [
        {
          args: ["gossip", "force-leave", "nobody"],
          code: 1,
          err: /Cannot make node "nobody" leave: no member has /,
        },
        ...["n1", "n2"].map((name) => ({
          args: ["gossip", "force-leave", name, "--prune", "--json"],
          code: 1 as const,
          err: new RegExp(
            `Cannot make node "${name}" leave: it is alive; run "hypercore node leave" on it$`,
            "m",
          ),
        })),
      ], facts);
      await n3.end("SIGKILL");
      await until("n1 sees it failed", async () => (await memberOf(n1, "n3"))?.status === "failed");
      assert.deepEqual(JSON.parse(await n1.ok("gossip", "force-leave", "n3", "--json")), { node: "n3" });
      for (const agent of [n1, n2]) {
        await until(
          `${agent.name} sees it left`,
          async () => (await memberOf(agent, "n3"))?.status === "left",
        );
      }
      assert.deepEqual(JSON.parse(await n2.ok("gossip", "force-leave", "n3", "--prune", "--json")), {
        node: "n3",
      });
      for (const agent of [n1, n2]) {
        await until(`${agent.name} has forgotten it`, async () => await memberOf(agent, "n3") === undefined);
      }
      await n3.run();
      await isWhole(agents);
    },
  );

  await step(
    test,
    "operators' events and queries reach every node, except with reserved names",
    async () => {
      await using followers = new AsyncDisposableStack();
      const streams = await Promise.all(agents.map(async (agent) => followers.use(await follow(agent))));
      assert.deepEqual(JSON.parse(await n1.ok("gossip", "event", "deploy", "version 7", "--json")), {
        name: "deploy",
      });
      for (const { name, shows } of streams) {
        const wanted = { kind: "user", what: "deploy", payload: "version 7" };
        await until(`${name} shows the event`, () => shows(wanted));
      }
      const ask = async (...args: string[]) =>
        JSON.parse(
          await n2.ok("gossip", "query", "anyone", "--timeout", `${ANSWER_MS}ms`, "--json", ...args),
        );
      const [all, one] = await Promise.all([ask(), ask("--node", "n3")]);
      assert.deepEqual(all.acks.toSorted(), ["n1", "n2", "n3"]);
      assert.deepEqual(one, { acks: ["n3"], responses: [] });
      const long = "x".repeat(3_000);
      await refuses(n1, [
        {
          args: ["gossip", "event", "hypercore_state_delta", "x"],
          code: 1,
          err: /"hypercore_state_delta": .*are reserved/,
        },
        {
          args: ["gossip", "event", "", "x", "--json"],
          code: 1,
          err: /Cannot send the event: it needs a name/,
        },
        {
          args: ["gossip", "event", "e", long, "--json"],
          code: 1,
          err: /event "e": 3001 bytes exceed the limit of 2048/,
        },
        { args: ["gossip", "query", "", "--json"], code: 1, err: /Cannot send the query: it needs a name/ },
        {
          args: ["gossip", "query", "q", long, "--json"],
          code: 1,
          err: /query "q": \d+ bytes exceed the limit of 1024/,
        },
        {
          args: ["gossip", "query", "q", "--node", "nobody"],
          code: 1,
          err: /node "nobody": no member has this name/,
        },
        {
          args: ["gossip", "query", "q", "--tag", "zone=["],
          code: 1,
          err: /tag "zone": "\[" is not a regular expression/,
        },
        {
          args: ["gossip", "query", "q", "--timeout", "0"],
          code: 2,
          err: /--timeout: "0" is not a time such as/,
        },
      ], facts);
      for (const { name, shows } of streams) assert(!shows({ kind: "user", what: "e" }), name);
    },
  );

  await step(test, "rtt, reachability and info describe the cluster", async () => {
    for (const to of [[], ["n3"]]) {
      const isKnown = async () => (await n1.cli(["gossip", "rtt", "n2", ...to])).code === 0;
      await until("the round-trip time is known", isKnown);
    }
    const rtt = JSON.parse(await n1.ok("gossip", "rtt", "n2", "--json"));
    assert(rtt.rttMs >= 0);
    assert.deepEqual([rtt.from, rtt.to], ["n2", "n1"]);
    await refuses(n1, [
      {
        args: ["gossip", "rtt", "nobody", "--json"],
        code: 1,
        err: /Cannot find node "nobody": no member has this name/,
      },
      {
        args: ["gossip", "rtt", "n2", "nobody"],
        code: 1,
        err: /Cannot find node "nobody": no member has this name/,
      },
      {
        args: ["node", "list", "--status", "gone"],
        code: 2,
        err: /--status: "gone" is not one of alive, leaving, /,
      },
    ], facts);
    const { members, acked, missing } = JSON.parse(await n1.ok("gossip", "reachability", "--json"));
    assert.equal(members, 3);
    assert.deepEqual(acked.toSorted(), ["n1", "n2", "n3"]);
    assert.deepEqual(missing, []);
    await until("n2 knows what n3 runs", async () => (await n2.list()).length === 1);
    const info = JSON.parse(await n2.ok("node", "info", "--json"));
    assert.equal(info.node, "n2");
    assert.equal(info.nodeId, ids[1]);
    assert.equal(info.gossipAddress, `${TestLan.address(1)}:7946`);
    assert.equal(info.gossipEncrypted, true);
    assert.equal(info.membersAlive, 3);
    assert.equal(info.clusterWorkloads, 1);
    assert.match(await n1.ok("gossip", "rtt", "n2", "n3"), /^n2 and n3: \d+\.\d{3} ms$/m);
    assert.match(await n1.ok("gossip", "reachability"), /^3 of 3 live members responded$/m);
    assert.match(await n2.ok("node", "info"), /^gossip +10\.77\.0\.2:7946, encrypted$/m);
    assert.match(await n2.ok("node", "list"), /^n2\* /m);
  });

  await step(
    test,
    "the key is rotated in the whole cluster without an interruption, but not by steps",
    async () => {
      const old = (await n1.ok("gossip", "keys", "show")).split(" ")[0];
      const { key } = JSON.parse(await n1.ok("gossip", "keygen", "--json"));
      assert.equal(Uint8Array.fromBase64(key).length, 32);
      const keys = async (agent: LiveAgent, ...args: string[]) =>
        JSON.parse(await agent.ok("gossip", "keys", ...args, "--json"));
      await refuses(n1, [
        ...["install", "use", "remove"].map((operation) => ({
          args: ["gossip", "keys", operation, key, "--json"],
          code: 1 as const,
          err: /a gossip key: .* use "hypercore gossip keys rotate"/,
        })),
        {
          args: ["gossip", "keys", "install", "!", "--json"],
          code: 2,
          err: /keys install: the gossip key is not base64$/m,
        },
        {
          args: ["gossip", "keys", "use", "c2hvcnQ="],
          code: 2,
          err: /keys use: the gossip key has 5 bytes; it must have /,
        },
        { args: ["gossip", "keys", "remove", "--json"], code: 2, err: /keys remove: give the key$/m },
        { args: ["gossip", "keys", "list", key], code: 2, err: /keys list: takes no key$/m },
        {
          args: ["gossip", "keys", "turn", key],
          code: 2,
          err: /'turn' is invalid .*show, list, ls, install, use, remove, rm, rotate/,
        },
      ], facts);
      assert.deepEqual((await keys(n3, "list")).keys, [{ key: old, nodes: 3, primaryOn: 3 }]);
      assert.equal((await keys(n3, "rotate", key)).answers, 3);
      assert.deepEqual((await keys(n1, "list")).keys, [{ key, nodes: 3, primaryOn: 3 }]);
      assert.match(
        await n2.ok("gossip", "keys", "show"),
        new RegExp(`^${RegExp.escape(key)} \\(primary\\)\n$`),
      );
      for (const agent of agents) assert.match(await agent.page(id), /Hello/);
      await n1.ok("exec", id, "true");
      await n3.end("SIGTERM");
      n3.flags = [...n3.flags, "--join", TestLan.address(0)];
      await n3.run();
      await isWhole(agents);
    },
  );

  await step(
    test,
    "every node's event stream reports who joins and leaves, and join contacts other members",
    async () => {
      await using stream = await follow(n3);
      const token = await joinAddress(n2);
      const n4 = await prepare(3, "--join", token);
      await n4.run();
      await isWhole([...agents, n4]);
      const nobody = `${TestLan.address(0)}:1`;
      await refuses(n4, [
        {
          args: ["node", "join", token],
          code: 2,
          err: /a running agent cannot take a key or join token; give only the address/,
        },
        {
          args: ["node", "join", nobody, "--json"],
          code: 1,
          err: new RegExp(`Cannot join "${nobody}": .*refused`),
        },
        {
          args: ["node", "join", "10.77.0.1:0"],
          code: 2,
          err: /"10\.77\.0\.1:0" has a port outside 1 to 65535/,
        },
        { args: ["node", "join", "no host"], code: 2, err: /"no host" is not an address to join/ },
      ], async () => await aliveNames(n4));
      assert.deepEqual(JSON.parse(await n4.ok("node", "join", TestLan.address(0), "--json")), { joined: 1 });
      await isWhole([...agents, n4]);
      await until("the stream tells it", () => stream.shows({ kind: "member", node: "n4", what: "joined" }));
      assert.deepEqual(JSON.parse(await n4.ok("node", "leave", "--json")), { left: true });
      await n4.ended();
      await until("the stream tells it", () => stream.shows({ kind: "member", node: "n4", what: "left" }));
      await isWhole(agents);
    },
  );

  await step(
    test,
    "node revoke excludes a node for good",
    async () => {
      const n4 = await prepare(3, "--join", await joinAddress(n2));
      await n4.run();
      await isWhole([...agents, n4]);
      const { id: nodeId } = (await memberOf(n1, "n4"))!;
      // An earlier member had the same name.
      const ambiguous = await n1.cli(["node", "revoke", "n4"]);
      assert.equal(ambiguous.code, 1);
      assert.match(ambiguous.err, new RegExp(`"n4": it could be any of .*${nodeId}.*; give the id$`, "m"));
      await isWhole([...agents, n4]);
      assert.deepEqual(JSON.parse(await n1.ok("node", "revoke", nodeId, "--json")), {
        nodeId,
        missing: [],
        exposed: [],
        enrolled: [],
        unconfirmed: [],
        workloads: [],
      });
      await isWhole(agents);
      await n4.end("SIGTERM");
      const { code, err } = await n4.runToEnd();
      assert.deepEqual([code, /the cluster has revoked this node/.test(err)], [78, true], err);
      for (const agent of agents) {
        await until(`${agent.name} serves it`, async () => /Hello/.test(await agent.page(id)));
      }
    },
  );

  await step(test, "leave ends an agent, and its containers keep running", async () => {
    assert.match(await n3.ok("node", "leave"), /left the cluster; the agent exits/);
    await n3.ended();
    assert.deepEqual(await n3.proxyPids(), []);
    assert.equal(await goneAs(n1, "n3"), "left");
    assert.equal(n3.shimPids(id).length, 1);
    await n3.run();
    await isWhole(agents);
    await n1.ok("stop", id);
    await until("it is gone everywhere", async () => {
      return (await Promise.all(agents.map((agent) => agent.list()))).every((list) => list.length === 0);
    });
  });
});

/** Waits until an agent no longer considers a member alive. Returns the member's status. */
async function goneAs(agent: LiveAgent, name: string): Promise<string | undefined> {
  let status: string | undefined;
  await until(`${agent.name} sees that ${name} is gone`, async () => {
    status = (await memberOf(agent, name))?.status;
    return status !== "alive" && status !== "leaving";
  });
  return status;
}

/** Follows the cluster's events on one agent. Resolves once the event stream is established. */
async function follow(agent: LiveAgent) {
  const child = agent.spawnCli(["events", "--json"]);
  const seen: Record<string, unknown>[] = [];
  const read = (async () => {
    let rest = "";
    for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + text).split("\n");
      rest = lines.pop()!;
      seen.push(...lines.map((line) => JSON.parse(line)));
    }
  })();
  const stream = {
    name: agent.name,
    /** Reports whether there was an event with these fields. */
    shows: (wanted: Record<string, unknown>) =>
      seen.some((event) => Object.entries(wanted).every(([key, value]) => event[key] === value)),
    async [Symbol.asyncDispose]() {
      child.kill("SIGINT");
      await Promise.all([child.status, read, child.stderr.cancel()]);
    },
  };
  // Emits events until one is received; from then on the stream misses none.
  await until(`${agent.name} tells what happens`, async () => {
    await agent.ok("gossip", "event", `ready-${agent.name}`);
    return stream.shows({ what: `ready-${agent.name}` });
  });
  return stream;
}

/** Returns the ids of the processes that were started with `text` in their environment. */
function processesWith(text: string): number[] {
  const pids = [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter(Number.isInteger);
  return pids.filter((pid) => {
    try {
      return Deno.readTextFileSync(`/proc/${pid}/environ`).includes(text);
    } catch {
      return false; // The process has exited, or is a kernel thread.
    }
  });
}
