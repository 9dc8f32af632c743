import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";

Deno.test("a node with workloads restarts them in a new subnet", async (test) => {
  await using undo = new AsyncDisposableStack();
  const lan = undo.use(await TestLan.create(2));
  const start = async (i: number, ...more: string[]) => {
    const flags = ["--insecure", "--cluster-bind-addr", `${TestLan.address(i)}:7946`, ...more];
    const agent = undo.use(await LiveAgent.prepare({ host: lan.hosts[i], name: `n${i + 1}`, flags }));
    await agent.run();
    await agent.load(busyboxImage(), "test/web:1");
    return agent;
  };
  const n1 = await start(0, "--subnet-pool", "10.1.0.0/24"), n2 = await start(1);
  const inNetwork = ["--image", "test/web:1", "--network", "shop"];
  const client = await n1.spawn(...inNetwork, "--name", "client");
  const web = await n2.spawn(...inNetwork, "--name", "web", "--ports", "8080:8080");
  const [clientPid] = n1.workloadPids(client);
  await n2.touch(web, "/kept");

  /** Checks that n2 has changed from one /24 to another, each given by its first three numbers. */
  const assertMoved = async ({ from, to, reason }: { from: string; to: string; reason: RegExp }) => {
    await until("the workload of n1 reaches it at a new address", async () => {
      const { out } = await n1.cli([
        "exec",
        client,
        "--",
        "sh",
        "-c",
        `nslookup ${web}; timeout 3 wget -qO- web:8080`,
      ]);
      return out.includes(`${to}.`) && /Hello/.test(out);
    });
    await until("n2 is ready", () => n2.isReady());
    await until("n1 serves it", async () => /Hello/.test(await n1.page(web)));
    await n2.ok("exec", web, "--", "sh", "-c", "test -e /kept && wget -qO- client:8080");
    const log = (await Deno.readTextFile(n2.logFile)).split("\n");
    assert.match(
      log.findLast((line) => line.includes("restarting the workloads, because this node has a new subnet"))!,
      reason,
    );
    const { stdout } = await n2.host.run(
      "sh",
      "-c",
      `nft list tables; iptables -S; ip address; find ${n2.dataDir}/network`,
    );
    assert.doesNotMatch(stdout, new RegExp(`${from}.`.replaceAll(".", "[._]")));
    assert(n1.workloadPids(client).includes(clientPid), "the first node keeps its subnet");
  };

  await step(test, "when it joins a cluster while it runs", async () => {
    await n2.ok("node", "join", TestLan.address(0));
    await until(
      "n2 has started again",
      async () => (await Deno.readTextFile(n2.logFile)).match(/ info +ready/g)?.length === 2,
    );
    await assertMoved({ from: "192.168.127", to: "10.1.0", reason: /n1.* had it first/ });
  });
  await step(test, "not with a pool that overlaps its routes", async () => {
    await n2.end("SIGKILL");
    const { flags } = n2;
    n2.flags = [...flags, "--subnet", "10.2.0.0/24", "--subnet-pool", "10.64.0.0/12"];
    const { code, err } = await n2.runToEnd();
    assert.deepEqual([code, err.match(/^\S+ error /gm)?.length], [1, 1], err);
    assert.match(err, /Cannot use subnet pool .*route to 10\.77\.0\.0\/24; .*another --subnet-pool/);
    assert.notDeepEqual(n2.workloadPids(web), []);
    n2.flags = flags;
  });
  await step(test, "when its agent starts with another subnet", async () => {
    n2.flags = [...n2.flags, "--subnet", "10.2.0.0/24"];
    await n2.run();
    await assertMoved({ from: "10.1.0", to: "10.2.0", reason: /--subnet has changed/ });
  });
  await step(test, "when it gets other virtual addresses, which check reports", async () => {
    await n2.end("SIGKILL");
    n2.flags = [...n2.flags, "--virtual-network", "10.9.0.0/16"];
    await n2.run();
    await until("its workload uses them", async () => {
      const { out } = await n2.cli([
        "exec",
        web,
        "--",
        "sh",
        "-c",
        "nslookup client; timeout 3 wget -qO- client:8080",
      ]);
      return /10\.9\.[^]*Hello/.test(out);
    });
    await until(
      "check says so",
      async () =>
        /Warning: Node n2 .*virtual addresses in 10\.9\.0\.0\/16, but node "n1"/.test(
          (await n1.cli(["check"])).out,
        ),
    );
  });
});

for (const tunnel of ["wireguard", "vxlan"]) {
  Deno.test(`a full node takes a further subnet, which others reach by ${tunnel}`, async (test) => {
    await using undo = new AsyncDisposableStack();
    const lan = undo.use(await TestLan.create(2));
    const start = async (i: number, ...more: string[]) => {
      const address = `${TestLan.address(i)}:7946`;
      const flags = ["--insecure", "--cluster-bind-addr", address, "--tunnel", tunnel, ...more];
      const agent = undo.use(await LiveAgent.prepare({ host: lan.hosts[i], name: `n${i + 1}`, flags }));
      await agent.run();
      await agent.load(busyboxImage(), "test/web:1");
      return agent;
    };
    // The pool has the first subnet of n2, and one further subnet. Each has 13 addresses.
    const pool = ["--subnet-pool", "10.1.0.0/27"];
    const n1 = await start(0, "--subnet", "192.168.127.0/28", ...pool);
    const n2 = await start(1, "--subnet", "192.168.127.0/28", ...pool, TestLan.address(0));
    const spawn = (node: string, ...more: string[]) =>
      n1.spawn("--image", "test/web:1", "--network", "shop", "--mem", "16m", "--node", node, ...more);
    const client = await spawn("n2", "--name", "client");
    const early = await Promise.all(Array.from({ length: 13 }, () => spawn("n1")));
    const pids = () => early.map((id) => Math.min(...n1.workloadPids(id)));
    const before = pids();
    const late = await spawn("n1", "--name", "late", "--publish", "9000:8080");

    const assertReached = async () => {
      const fetches = (agent: LiveAgent, id: string, target: string) =>
        until(
          `${id} reaches ${target}`,
          async () =>
            /Hello/.test((await agent.cli(["exec", id, "--", "timeout", "3", "wget", "-qO-", target])).out),
        );
      await fetches(n2, client, "late:8080");
      await fetches(n1, early[0], "late:8080");
      await fetches(n1, late, "client:8080");
      for (const [from, to] of [[0, 1], [1, 0]]) {
        await until(`n${to + 1} serves the published port`, async () => {
          const fetch = `curl -sm 3 ${TestLan.address(to)}:9000 || true`;
          return /Hello/.test((await lan.hosts[from].run("sh", "-c", fetch)).stdout);
        });
      }
    };
    const dryRun = async (scale: number) => {
      const file = `${n1.dataDir}/compose.yaml`;
      const deploy = { placement: { constraints: ["node.hostname == n1"] } };
      const web = { image: "test/web:1", mem_reservation: "8m", scale, deploy };
      await Deno.writeTextFile(file, JSON.stringify({ services: { web } }));
      return await n2.cli(["deploy", "-f", file, "-p", "more", "--dry-run"]);
    };

    await step(test, "by name and by published port, while its workloads keep running", async () => {
      assert.match(await n1.ok("exec", late, "--", "ip", "-4", "address"), /inet 10\.1\.0\./);
      await assertReached();
      assert.deepEqual(pids(), before);
    });
    await step(test, "also after a restart of its agent", async () => {
      await n1.end("SIGKILL");
      await n1.run();
      await assertReached();
      assert.deepEqual(pids(), before);
    });
    if (tunnel === "vxlan") return;
    await step(test, "a dry run counts the addresses, and check warns of the full pool", async () => {
      assert.equal((await dryRun(12)).code, 0);
      assert.match((await dryRun(13)).err, /only 12 of the 13 addresses .*--subnet-pool that is larger/);
      assert.match(
        (await n2.cli(["check"])).out,
        /Warning: The cluster: 2 of its 2 \/28 subnets in 10\.1\.0\.0\/27/,
      );
    });
    await step(test, "all workloads start again after a change of its first subnet", async () => {
      await n1.end("SIGKILL");
      n1.flags = n1.flags.map((flag) => flag.replace("192.168.127.", "192.168.126."));
      await n1.run();
      await until("all run", () => [...early, late].every((id) => n1.workloadPids(id).length > 0));
      await assertReached();
    });
  });
}
