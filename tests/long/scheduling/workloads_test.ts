import { listedMembers } from "../../e2e/support/listed.ts";
import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import {
  ECHO_COMMAND,
  echoImage,
  streamedDown,
  streamedUp,
  talkWebSocket,
  upgraded,
} from "../../e2e/support/echo_workload.ts";
import { fakeSystemd } from "../../e2e/support/fake_systemd.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, listOn, LiveCluster, memberOf, step } from "../../e2e/support/live_cluster.ts";
import { Load } from "../../e2e/support/load.ts";
import { checkPublishedPorts } from "./published_ports.ts";
import { type Refusal, refuses } from "../../e2e/members/refusals.ts";

/** An application with a service on every node, and one whose image only a single node needs. */
const SHOP = `
x-service: &service
  cpus: 0.1
  healthcheck: { test: [CMD, "true"] }
  stop_signal: SIGKILL
services:
  web: { <<: *service, image: test/web:1, ports: [{ published: 8080, target: 8080, app_protocol: http }], deploy: { replicas: 3 } }
  worker: { <<: *service, image: test/worker:1 }
`;

/** Two services whose folders a third one reads. The writer's health depends on the reader, which starts after it. */
const BLOG = `
x-service: &service { image: test/web:1, cpus: 0.1, stop_signal: SIGKILL, healthcheck: { test: [CMD, "true"] } }
services:
  writer:
    <<: *service
    volumes: ["./posts:/posts"]
    command: [sh, -c, "echo started >>/posts/log; exec sleep 1d"]
    healthcheck: { test: [CMD, wget, -qO-, "http://reader:8080/"] }
  reader: { <<: *service, volumes: ["uploads:/uploads"] }
  archive: { <<: *service, volumes: ["./posts:/posts:ro", "uploads:/uploads:ro"], depends_on: [writer, reader] }
volumes: { uploads: }
`;

Deno.test("workloads are placed, controlled, moved and drained on three agents", async (test) => {
  await using stack = new AsyncDisposableStack();
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan", "--no-respawn-on-node-failure"],
    flagsOf: (i) => [
      ...["--tag", `zone=${["a", "a", "b"][i]}`, "--tag", "disk=ssd"],
      ...i === 1 ? ["--vcpu-limit", "2"] : [],
    ],
  });
  const { agents } = cluster;
  const [n1, n2, n3] = agents;
  await n1.load(busyboxImage(), "test/web:1");
  const everywhere = (what: string, holds: (agent: LiveAgent) => Promise<boolean>) =>
    cluster.until(
      `${what} on every node`,
      async () => (await Promise.all(agents.map(holds))).every((each) => each),
    );
  const gone = (id: string) =>
    everywhere(`${id} is gone`, async (agent) => await findOn(agent, id) === undefined);
  const known = (id: string) =>
    everywhere(`${id} is known`, async (agent) => await findOn(agent, id) !== undefined);
  /** Waits until all nodes know that `web` is on `node`; from then on any of them can control it. */
  const knownOn = (node: string) =>
    everywhere(`it is on ${node}`, async (agent) => (await findOn(agent, web))?.node === node);
  /** Returns the nodes on which the replicas of a service run. */
  const nodesOf = async (service: string) =>
    (await listOn(n1)).filter(({ name, status }) => name.startsWith(service) && status === "running")
      .map(({ node }) => node).sort();
  let web = "";

  await step(test, "rule 6: constraints, spread and --node determine the node", async () => {
    const nodeOf = async (...args: string[]) =>
      JSON.parse(await n1.ok("spawn", "--json", "--dry-run", "--image", "test/web:1", ...args)).node;
    assert.equal(await nodeOf("--constraint", "zone=b"), "n3");
    assert.equal(await nodeOf("--constraint", "zone!=a", "--constraint", "disk=~^s"), "n3");
    assert.equal(await nodeOf("--node", "n2"), "n2");
    web = await n1.spawn(
      "--image",
      "test/web:1",
      "--ports",
      "8080:8080",
      "--name=web",
      "--node=n3",
      "--cpu=1",
    );
    await known(web);
    assert.notEqual(await nodeOf("--spread", "zone"), "n3");
  });

  await step(
    test,
    "rule 6: a refused spawn reports every node's reason in one error",
    async () => {
      const { code, err } = await n2.cli(["spawn", "--image", "test/web:1", "--mem", "8000000"]);
      assert.equal(code, 1);
      // Nodes with the same reason are listed together, before the reason.
      for (const { name } of agents) assert.match(err, new RegExp(`\\b${name}\\b[^:]*: .*memory`));
      assert.equal(err.trim().split("\n").length, 1, err);
      const nowhere = await n2.cli(["spawn", "--image", "test/web:1", "--constraint", "zone=c"]);
      assert.equal(nowhere.code, 1);
      for (const { name } of agents) {
        assert.match(nowhere.err, new RegExp(`\\b${name}\\b.*: constraint "zone=c"`));
      }
    },
  );

  await step(test, "a workload name is unique in the cluster", async () => {
    const { code, err } = await n2.cli(["spawn", "--image", "test/web:1", "--name", "web"]);
    assert.equal(code, 1);
    assert.match(err, new RegExp(`the name "web" belongs to ${web}`));
  });

  await step(test, "a request id repeated on another node starts nothing", async () => {
    const args = ["spawn", "--json", "--image", "test/web:1", "--request-id", "order-17"];
    const first = JSON.parse(await n1.ok(...args, "--node", "n2"));
    await known(first.id);
    assert.deepEqual(JSON.parse(await n3.ok(...args)), first);
    for (const agent of agents) assert.equal((await listOn(agent)).length, 2);
    await n3.ok("stop", first.id, "--grace", "0");
    await gone(first.id);
  });

  await step(test, "rule 2: the list is the same on every node", async () => {
    const [one, ...others] = await Promise.all(agents.map(listOn));
    assert.deepEqual(one.map(({ id, name, node, status, image }) => ({ id, name, node, status, image })), [
      { id: web, name: "web", node: "n3", status: "running", image: "test/web:1" },
    ]);
    // Proofs are not compared, because other nodes may still have the previous one.
    const stated = (view: typeof one) => view.map((each) => ({ ...each, proof: undefined }));
    for (const other of others) assert.deepEqual(stated(other), stated(one));
  });

  await step(test, "the latest loaded image counts on all nodes, and a move keeps its version", async () => {
    const [one, two] = ["one", "two"].map((text) => busyboxImage({ text }));
    const own = ["--entrypoint", "/bin/start", "--hostname", "own.lan"];
    const args = ["--image", "test/version:1", "--ports", "8080:8080", ...own];
    await n1.load(one, "test/version:1");
    const id = await n1.spawn(...args, "--node", "n1");
    await known(id);
    await n2.load(two, "test/version:1");
    const next = await n2.spawn(...args, "--node", "n3");
    assert.equal(await n3.page(next), "two");
    await n2.ok("stop", next, "--grace", "0");
    await n1.ok("move", id, "--to", "n2", "--min-uptime", "1s");
    await everywhere("it is served from n2", async (agent) => (await findOn(agent, id))?.node === "n2");
    assert.equal(await n2.page(id), "one");
    assert.equal(await n1.ok("exec", id, "hostname"), "own.lan\n");
    const { image, imageDigest } = JSON.parse(await n1.ok("inspect", id, "--json"));
    assert.deepEqual([image, imageDigest], ["test/version:1", one.manifest.digest]);
    assert.equal((await findOn(n3, id))?.imageDigest, imageDigest);
    await n1.ok("stop", id, "--grace", "0");
    await gone(id);
  });

  await step(
    test,
    "logs, exec, attach and inspect work from any node, by id, unique prefix and name",
    async () => {
      const hostname = await n3.ok("exec", web, "hostname");
      for (const agent of [n1, n2]) {
        await Promise.all([web, web.slice(0, 6), "web"].map(async (word) => {
          assert.equal(await agent.ok("logs", word), "serving on port 8080\n");
          assert.equal(await agent.ok("exec", word, "hostname"), hostname);
          assert.equal(JSON.parse(await agent.ok("inspect", word, "--json")).id, web);
        }));
        const { code, out } = await agent.cli(["exec", "-i", "web", "sh", "-c", "cat; exit 7"], {
          stdin: "over",
        });
        assert.deepEqual([code, out], [7, "over"]);
      }
      const nobody = await n1.cli(["exec", "nobody", "true"]);
      assert.equal(nobody.code, 125);
      assert.match(nobody.err, /no such id or name in the cluster/);
    },
  );

  await step(
    test,
    "logs -f and attach end with a remote workload, attach with its exit code",
    async () => {
      const args = ["--image", "test/web:1", "--stdin", "--node", "n3", "--", "sh", "-c"];
      const id = await n1.spawn(
        ...args,
        "while read -r line; do echo got $line; [ $line = end ] && exit 3; done",
      );
      await known(id);
      const follower = n2.spawnCli(["logs", "-f", id]);
      let followed = "";
      const following = (async () => {
        for await (const text of follower.stdout.pipeThrough(new TextDecoderStream())) followed += text;
      })();
      const attached = await n1.cli(["attach", id], { stdin: "one\nend\n" });
      assert.match(attached.out, /got one\ngot end/);
      assert.equal(attached.code, 3);
      await cluster.until("the follower is at work", () => followed.includes("got end\n"));
      await n2.ok("stop", id);
      await Promise.all([following, follower.status, follower.stderr.cancel()]);
      assert.match(followed, /^got one\ngot end\n/);
      await gone(id);
    },
  );

  await step(
    test,
    "rule 7: upgrades and streamed bodies pass through the hop, with an unforgeable client address",
    async () => {
      await n3.load(echoImage(), "test/echo:1");
      const args = ["--image", "test/echo:1", "--ports", "8080:8080", "--node", "n3"];
      const id = await n1.spawn(...args, "--", ...ECHO_COMMAND);
      await everywhere("it is served", async (agent) => /^host:/im.test(await agent.page(id)));
      const forged = ["X-Forwarded-For: 6.6.6.6", "X-Forwarded-Proto: https", "Forwarded: for=6.6.6.6"];
      const headers = [`Host: ${id}.example.com`, ...forged, "X-Real-IP: 6.6.6.6"];
      // The request goes from n2 through n1's proxy to n3.
      const seen = await n2.curl(
        ...headers.flatMap((header) => ["-H", header]),
        `http://${TestLan.address(0)}:8080/`,
      );
      assert.match(seen, /^x-forwarded-for: (.*, )?10\.77\.0\.2$/im);
      assert.match(seen, /^x-forwarded-proto: http$/im);
      assert.match(seen, new RegExp(`^host: ${id}\\.example\\.com$`, "im"));
      assert.doesNotMatch(seen, /^(x-real-ip|forwarded): .*6\.6\.6\.6/im);
      assert.equal(
        await upgraded(n1, id, "ping over the hop\n"),
        "HTTP/1.1 101 Switching Protocols\nping over the hop\n",
      );
      assert.deepEqual(await talkWebSocket(n1, id), {
        text: "hällo",
        isLongWhole: true,
        binary: "0 1 128 255",
        fragments: "one two",
        pong: "are you there?",
        ping: "and you?",
        heardPong: "and you?",
        ownClose: "4001 moved on",
        theirClose: "4002 gone",
      });
      assert.equal(await streamedDown(n1, id, () => n2.ok("exec", id, "touch", "/tmp/go")), "first\nlast\n");
      assert.equal(await streamedUp(n1, id), "whole\n");
      await n1.ok("exec", id, "rm", "/tmp/go");
      const { address } = JSON.parse(await n1.ok("inspect", id, "--json"));
      let ended: Promise<unknown> | undefined;
      const body = await streamedDown(n1, id, async () => {
        ended = n3.end("SIGTERM");
        await cluster.until("it is ending", async () => {
          return (await Deno.readTextFile(n3.logFile)).includes("stopping signal=SIGTERM");
        });
        await n3.curl(`http://${address}:8080/go`);
      });
      assert.equal(body, "first\nlast\n", "what is under way when an agent is told to end");
      await ended;
      await n3.run();
      await cluster.isWhole();
      await n1.ok("stop", id, "--grace", "0");
      await gone(id);
    },
  );

  await step(
    test,
    "a failed move changes nothing and reports the reason, also as JSON",
    async () => {
      const big = await n1.spawn("--image", "test/web:1", "--cpu", "2", "--node", "n2");
      await cluster.until("n1 knows that n2 is full", async () => await findOn(n1, big) !== undefined);
      assert.deepEqual(JSON.parse(await n2.ok("node", "cordon", "n1", "--json")), {
        node: "n1",
        cordoned: true,
      });
      assert.equal(JSON.parse(await n1.ok("node", "info", "--json")).cordoned, true);
      await everywhere("n1 is cordoned", async (agent) => (await memberOf(agent, "n1"))?.cordoned === true);
      const full = "n2: Cannot admit the workload: 1 vCPUs are requested, and 0 of 2 are left; " +
        "lower --cpu or a microVM's cpus, or raise the agent's --vcpu-limit";
      const stays = (node: string) => (out: string) =>
        assert.deepEqual(JSON.parse(out), { id: web, step: "placing", node, detail: "" });
      const unplaced = (reasons: string) => `Cannot place "web": no node can run it (${reasons})`;
      const says = (text: string) => new RegExp(`^hypercore: ${RegExp.escape(text)}$`, "m");
      const nobody = says('Cannot find node "nobody": no node has this name or id');
      const facts = async () =>
        (await listOn(n1)).map(({ id, node, status, generation }) => ({ id, node, status, generation }));
      await refuses(
        n3,
        [
          {
            args: ["move", "nothing", "--json"],
            code: 1,
            err: /Cannot find workload "nothing": no such id or name/,
          },
          { args: ["move", "no id!"], code: 2, err: /id: "no id!" is not a workload's id or name/ },
          { args: ["move", "web", "--to", "nobody", "--json"], code: 1, err: nobody },
          ...["cordon", "uncordon", "drain"].map((verb) => ({
            args: ["node", verb, "nobody", "--json"],
            code: 1 as const,
            err: nobody,
          })),
        ],
        facts,
      );
      // These commands run one after the other, because a workload has only one move at a time.
      const plan = /^note: web will move to .+\nnote: web will leave behind .+\n/;
      const moves: Refusal[] = [
        {
          args: ["move", "web", "--to", "n3", "--json"],
          code: 1,
          err: says(`Cannot move workload "${web}": it is on node "n3" already`),
        },
        {
          args: ["move", "web", "--to", "n1", "--json"],
          code: 1,
          err: says(unplaced("n1: it is cordoned")),
          out: stays("n1"),
        },
        {
          args: ["move", "web", "--to", "n2", "--json"],
          code: 1,
          err: says(unplaced(full)),
          plan,
          out: stays("n2"),
        },
        {
          args: ["move", "web", "--json"],
          code: 1,
          err: says(unplaced(`n1: it is cordoned; ${full}`)),
          plan,
          out: stays(""),
        },
      ];
      for (const move of moves) await refuses(n3, [move], facts);
      const drained = await n1.cli(["node", "drain", "n3", "--json"]);
      assert.equal(drained.code, 1);
      const steps = drained.out.trim().split("\n").map((line) => JSON.parse(line));
      const detail = unplaced(`n1: it is cordoned; ${full}`);
      assert.deepEqual(steps.at(-1), { id: web, step: "failed", node: "", detail });
      const advice = 'The drain continues while workloads are left; see "hypercore check". ' +
        "To let n3 keep and accept workloads, run: hypercore node uncordon n3";
      assert.match(drained.err, says(`Cannot drain "n3": web: ${detail}. ${advice}`));
      // A node whose drain fails stays cordoned and keeps the workloads that could not be moved.
      assert.equal((await memberOf(n3, "n3"))?.cordoned, true);
      assert.equal((await findOn(n3, web))?.node, "n3");
      for (const node of ["n1", "n3"]) await n2.ok("node", "uncordon", node);
      await everywhere("nobody is cordoned", async (agent) => {
        return (await listedMembers(agent)).every(({ cordoned }) => !cordoned);
      });
      await n1.ok("stop", big, "--grace", "0");
      await gone(big);
    },
  );

  await step(
    test,
    "rule 7: a move fails no request and withdraws routes before the container ends",
    async () => {
      await everywhere("it is served", async (agent) => /Hello/.test(await agent.page("web")));
      await using load = new Load(agents.map(({ host }) => host), `${web}.example.com`);
      await load.until(30);
      for (const node of ["n1", "n2", "n3"]) {
        const from = (await findOn(n2, web))?.node;
        const steps = (await n2.ok("move", "web", "--to", node, "--json", "--min-uptime", "1s")).trim().split(
          "\n",
        );
        assert.deepEqual(steps.map((line) => JSON.parse(line)), [
          { id: web, step: "placing", node, detail: "" },
          { id: web, step: "started", node, detail: "" },
          { id: web, step: "stopping", node: from, detail: "" },
          { id: web, step: "moved", node, detail: "" },
        ]);
        await knownOn(node);
        await load.until(30);
      }
      const { answered, failures } = await load.end();
      assert.deepEqual(failures, []);
      assert(answered >= 120);
      const before = await n3.inventory();
      assert.deepEqual(before.containers, [web]);
    },
  );

  await step(
    test,
    "rule 1 and 7: a rolling restart of all agents fails no request and restarts no container",
    async () => {
      const local = agents;
      const ids = await Promise.all(local.map(async ({ name }, i) =>
        i === 2 ? web : await n1.spawn(
          "--image",
          "test/web:1",
          "--ports",
          "8080:8080",
          "--name",
          `on-${name}`,
          "--node",
          name,
        )
      ));
      for (const id of ids) {
        await everywhere(`${id} is served`, async (agent) => /Hello/.test(await agent.page(id)));
      }
      const pids = agents.map((agent, i) => agent.shimPids(ids[i]));
      const inspected = async () =>
        await Promise.all(
          agents.map(async (agent, i) => JSON.parse(await agent.ok("inspect", ids[i], "--json")).pid),
        );
      const pidsBefore = await inspected();
      for (const [i, agent] of agents.entries()) {
        const up = agents.filter((each) => each !== agent);
        const hosts = ids.filter((_, each) => each !== i).map((id) => `${id}.example.com`);
        await using load = new Load(up.map(({ host }) => host), ...hosts);
        await using leaving = new Load(agents.map(({ host }) => host), `${ids[i]}.example.com`);
        await Promise.all([load.until(20), leaving.until(20)]);
        await agent.end("SIGTERM");
        await Promise.all([load.until(20), leaving.until(20)]);
        await agent.run();
        await cluster.isWhole();
        for (const each of [load, leaving]) {
          await each.until(20);
          assert.deepEqual((await each.end()).failures, [], `while ${agent.name} was restarted`);
        }
        for (const id of ids) {
          await everywhere(`${id} is served again`, async (each) => /Hello/.test(await each.page(id)));
        }
      }
      assert.deepEqual(agents.map((agent, i) => agent.shimPids(ids[i])), pids);
      assert.deepEqual(await inspected(), pidsBefore);
      for (const listed of await listOn(n2)) assert.equal(listed.restarts, 0);
      for (const id of ids.slice(0, 2)) await n3.ok("stop", id, "--grace", "0");
      for (const id of ids.slice(0, 2)) await gone(id);
    },
  );

  await step(
    test,
    "draining a node empties it, and stopping it then fails no request",
    async () => {
      await using load = new Load([n1.host, n2.host], `${web}.example.com`);
      await load.until(20);
      const steps = (await n1.ok("node", "drain", "n3", "--json", "--min-uptime", "1s")).trim().split("\n")
        .map((
          line,
        ) => JSON.parse(line));
      assert.deepEqual(steps.map(({ step }) => step), ["placing", "started", "stopping", "moved"]);
      assert.match(steps[3].node, /^n[12]$/);
      assert.deepEqual(steps[3], { id: web, step: "moved", node: steps[3].node, detail: "" });
      assert.deepEqual((await n3.inventory()).containers, []);
      const { code, err } = await n1.cli(["spawn", "--image", "test/web:1", "--node", "n3"]);
      assert.equal(code, 1);
      assert.match(err, /n3: it is cordoned/);
      await n3.end("SIGTERM");
      await load.until(20);
      assert.deepEqual((await load.end()).failures, []);
      await n3.run();
      await cluster.isWhole();
      assert.deepEqual(JSON.parse(await n1.ok("node", "uncordon", "n3", "--json")), {
        node: "n3",
        cordoned: false,
      });
      await everywhere(
        "n3 takes workloads",
        async (agent) => (await listedMembers(agent)).every(({ cordoned }) => !cordoned),
      );
      await n1.ok("move", "web", "--to", "n3", "--min-uptime", "1s");
      await knownOn("n3");
    },
  );

  await step(
    test,
    "rule 3: a workload stopped during its node's isolation stays stopped after the heal",
    async () => {
      await cluster.lan.cut([2], [0, 1]);
      const { code, err } = await n1.cli(["stop", "web"]);
      assert(code === 0 || /will be stopped as soon as the node is back/.test(err), err);
      await cluster.until("the others forget it", async () => {
        return (await Promise.all([n1, n2].map((agent) => findOn(agent, web)))).every((each) =>
          each === undefined
        );
      });
      assert.match(await n3.page(web), /Hello/);
      await cluster.heal();
      await cluster.until(
        "its container is gone",
        async () => (await n3.inventory()).containers.length === 0,
      );
      await gone(web);
      for (const agent of agents) assert.deepEqual(await listOn(agent), []);
    },
  );

  await step(
    test,
    "rule 1 and 3: workloads survive a restart of the whole cluster and a power cut",
    async () => {
      const ids = await Promise.all(
        agents.map(({ name }) => n1.spawn("--image", "test/web:1", "--ports", "8080:8080", "--node", name)),
      );
      await everywhere("all are known", async (agent) => (await listOn(agent)).length === 3);
      const before = await listOn(n1);
      const isBack = async () => {
        await cluster.isWhole();
        await everywhere("each runs where it was", async (agent) => {
          const view = await listOn(agent);
          return before.every(({ id, node, url }) =>
            view.some((each) =>
              each.id === id && each.node === node && each.url === url && each.status === "running" &&
              each.restarts === 0
            )
          );
        });
        for (const id of ids) {
          await everywhere("it is served", async (agent) => /Hello/.test(await agent.page(id)));
        }
        for (const agent of agents) assert.equal((await listOn(agent)).length, 3);
      };
      const pids = ids.map((id, i) => agents[i].shimPids(id));
      await Promise.all(agents.map((agent) => agent.end("SIGTERM")));
      await Promise.all(agents.map((agent) => agent.run()));
      await isBack();
      assert.deepEqual(ids.map((id, i) => agents[i].shimPids(id)), pids);
      await Promise.all(agents.map((agent) => agent.killMachine()));
      assert.deepEqual(ids.flatMap((id, i) => agents[i].shimPids(id)), []);
      await Promise.all(agents.map((agent) => agent.run()));
      await isBack();
      for (const id of ids) await n1.ok("stop", id, "--grace", "0");
      for (const id of ids) await gone(id);
    },
  );

  await step(
    test,
    "replicas are spread, and all nodes get a loaded image that one of them runs",
    async () => {
      const worker = busyboxImage({ text: "worker" });
      await n1.load(worker, "test/worker:1");
      await Deno.writeTextFile(`${n1.dir}/compose.yaml`, SHOP);
      await n1.ok("deploy", "--file", `${n1.dir}/compose.yaml`, "--project-name", "shop");
      assert.deepEqual(await nodesOf("shop/web"), ["n1", "n2", "n3"]);
      await everywhere("the image is present", async (agent) => {
        return (await agent.ok("image", "list", "--json")).includes(worker.manifest.digest);
      });
    },
  );

  await step(test, "services that share volumes start on one node, and move together", async () => {
    await Deno.mkdir(`${n1.dir}/posts`);
    await Deno.writeTextFile(`${n1.dir}/blog.yaml`, BLOG);
    await n1.ok("deploy", "--no-in-place", "--file", `${n1.dir}/blog.yaml`, "--project-name", "blog");
    const [from, ...others] = await nodesOf("blog/");
    assert.deepEqual(others, [from, from]);
    await n1.ok("exec", "blog/reader", "sh", "-c", "echo picture >/uploads/file");
    const to = from === "n1" ? "n2" : "n1";
    await n1.ok("move", "blog/reader", "--to", to);
    assert.deepEqual(await nodesOf("blog/"), [to, to, to]);
    assert.equal(
      await n1.ok("exec", "blog/archive", "cat", "/posts/log", "/uploads/file"),
      "started\nstarted\npicture\n",
    );
    const volumes: { name: string; node: string }[] = JSON.parse(await n1.ok("volume", "list", "--json"));
    assert.deepEqual(volumes.map(({ name, node }) => `${name} ${node}`).sort(), [
      `blog.posts ${to}`,
      `blog_uploads ${to}`,
    ]);
    await n1.ok("remove", "blog");
  });

  await step(
    test,
    "published ports pass bytes unchanged, and outlast the agents",
    () => checkPublishedPorts(cluster),
  );

  await step(test, "a machine that shuts down hands its replicas over, and no request fails", async () => {
    await n1.spawn("--image", "test/web:1", "--node", "n3");
    const setSystemState = await fakeSystemd(n3, stack);
    await n3.end("SIGTERM");
    await n3.run();
    await cluster.isWhole();
    await using load = new Load([n1.host, n2.host], "shop.example.com");
    await load.until(20);
    await setSystemState("stopping");
    assert.equal(await n3.end("SIGTERM"), 0);
    await load.until(20);
    assert.deepEqual((await load.end()).failures, []);
    assert.match((await nodesOf("shop/web")).join(), /^n1,n[12],n2$/);
    await setSystemState("running");
    await n3.run();
    await cluster.isWhole();
    await everywhere(
      "n3 takes workloads",
      async (agent) => (await listedMembers(agent)).every(({ cordoned }) => !cordoned),
    );
    assert.equal((await n3.inventory()).containers.length, 1, "the workload with --node has stayed");
  });
});
