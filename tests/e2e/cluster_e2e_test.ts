import assert from "node:assert/strict";
import { busyboxImage } from "../support/images.ts";
import { TAG } from "../../agent/cluster/core/tags.ts";
import { TestLan } from "../support/lan.ts";
import type { ListedMember } from "./listed.ts";
import type { LiveAgent } from "./live_agent.ts";
import { LiveCluster, step } from "./live_cluster.ts";
import { until } from "../support/until.ts";

/** Returns a function that runs the command line on a node with an API token. */
function withToken(agent: LiveAgent, token: string) {
  return (...args: string[]) => agent.cli(args, { env: { HYPERCORE_TOKEN: token } });
}

Deno.test("three agents serve a workload, and each client as far as it is trusted", async (test) => {
  const flagsOf = (i: number) =>
    i === 2 ? ["--cluster-bind-addr", `${TestLan.address(i)}:7999`, "--allow-original-nodes"] : [];
  await using cluster = await LiveCluster.start(3, { flagsOf });
  const [n1, n2, n3] = cluster.agents;
  for (const agent of cluster.agents) await agent.load(busyboxImage(), "test/web:1");
  const id = await n1.spawn("--image", "test/web:1", "--ports", "8080:8080", "--node", "n2");

  await step(test, "a workload spawned on one node answers at its URL on every node", async () => {
    for (const agent of [n1, n2, n3]) {
      await until(`${agent.name} serves it`, async () => /hello|serving/i.test(await agent.page(id)));
      assert.equal((await agent.list())[0].node, "n2");
    }
    /** Reports whether the workload can connect to a TCP port. */
    const reaches = async (address: string, port: number) =>
      (await n2.cli(["exec", id, "sh", "-c", `echo | nc -w 3 ${address} ${port}`])).code === 0;
    const members: ListedMember[] = JSON.parse(await n1.ok("members", "--json"));
    const open = await Promise.all(members.map(async ({ name, address, tags }) => {
      const [host, gossipPort] = address.split(":");
      assert.equal(await reaches(host, 8080), true, `the proxy of ${name}`);
      const ports = [Number(gossipPort), Number(tags[TAG.hopPort])];
      return (await Promise.all(ports.map((port) => reaches(host, port)))).map((isOpen) =>
        `${name} ${isOpen}`
      );
    }));
    assert.deepEqual(open.flat().sort(), ["n1", "n1", "n2", "n2", "n3", "n3"].map((name) => `${name} false`));
    // Runs `hypercore attest` and returns the verified statement.
    const attested = async (...args: string[]) => {
      const answer = JSON.parse(await n1.ok("attest", ...args, "--json"));
      assert.equal(answer.verified, true);
      return answer.statement;
    };
    assert.equal((await attested("n2")).name, "n2");
    assert.match((await attested("n3", "--type", "state-hash")).root, /^[0-9a-f]{64}$/);
    const { workload, status, image_digest } = await attested("--workload", id);
    assert.deepEqual([workload, status], [id, "running"]);
    assert.match(image_digest, /^sha256:/);
    const elsewhere = await n1.cli(["attest", "n3", "--workload", id]);
    assert.equal(elsewhere.code, 1);
    assert.match(elsewhere.out, /REFUSED: it refused: .*does not run here/);
    await until("every node's beacon is here, with what its machine can do", async () => {
      const { registry, beacons } = JSON.parse(await n3.ok("beacon", "--json"));
      assert.equal(registry, "standalone");
      return beacons.length === 3 && beacons.every((each: Record<string, unknown>) => {
        const capabilities = each.capabilities as string[];
        const works = ["runtime:runc", "arch:"].every((what) =>
          capabilities.some((one) => one.startsWith(what))
        );
        return works && each.verified === true && typeof each.latencyMs === "number";
      });
    });
  });

  await test.step("info shows which node runs with --allow-original-nodes", async () => {
    assert.match(
      await n3.ok("info"),
      /^access +EVERYONE who takes part in gossip can start and stop workloads$/m,
    );
    assert.doesNotMatch(await n1.ok("info"), /^access /m);
  });

  /** Creates a token on n1. Returns a function that runs the command line with it on n3. */
  const client = async (...args: string[]) => {
    const run = withToken(n3, (await n1.ok("token", "create", ...args)).trim());
    await until("n3 knows the token", async () => (await run("info")).code === 0);
    return run;
  };

  await test.step("each role permits its commands, and none of a higher role", async () => {
    const roles = ["read", "operate", "admin"];
    const clients = await Promise.all(roles.map((role) => client(role, "--role", role)));
    const commands = [
      [["list"], ["inspect", id], ["members"]],
      [["logs", id], ["exec", id, "true"], ["spawn", "--image", "test/web:1", "--dry-run"]],
      [["keys", "show"], ["audit"], ["join-token", "create"], ["token", "create", "eve", "--role", "admin"]],
    ];
    for (const [has, run] of clients.entries()) {
      for (const [needs, lines] of commands.entries()) {
        for (const args of lines) {
          const { code, err } = await run(...args);
          const what = `${args.join(" ")} as ${roles[has]}: ${err}`;
          assert.equal(code === 0, has >= needs, what);
          if (has < needs) assert.match(err, new RegExp(`needs the role "${roles[needs]}`), what);
        }
      }
    }
    assert.match(await n1.ok("audit"), new RegExp(` n3 +operate .* WorkloadService/Exec +${id} `));
  });

  await test.step("a scope permits only its workloads, with their containment", async () => {
    const ci = await client("ci", "--role", "operate", "--scope", "shop");
    const spawn = ["spawn", "--image", "test/web:1", "--node", "n3", "--name"];
    const refusals: [string[], RegExp][] = [
      [["logs", id], /Cannot find workload/],
      [["exec", id, "true"], /Cannot find workload/],
      [["volume", "list"], /"ci" can only use the workloads of "shop"/],
      [[...spawn, "blog", "--dry-run"], /the name must be "shop"/],
      [[...spawn, "shop", "--dry-run", "--volume", "blog:/data"], /Cannot mount "blog"/],
      [[...spawn, "shop", "--dry-run", "--userns", "host"], /Cannot use user namespace "host"/],
    ];
    for (const [args, reason] of refusals) {
      await n3.ok(...args);
      assert.match((await ci(...args)).err, reason);
    }
    assert.equal((await ci(...spawn, "shop", "--volume", "shop:/data")).code, 0);
    assert.equal((await ci("exec", "shop", "touch", "/data/x")).code, 0);
    const { out } = await ci("list");
    assert(out.includes("shop") && !out.includes(id), out);
    assert.equal((await ci("stop", "shop", "--grace", "0")).code, 0);
  });

  await test.step("root on a node has the cluster's keys, but not the keys of other nodes", async () => {
    const read = ({ dataDir }: LiveAgent, file: string) => Deno.readTextFileSync(`${dataDir}/${file}`).trim();
    const token = read(n3, "token");
    assert.equal((await withToken(n3, token)("exec", id, "true")).code, 0);
    const newest = await n1.ok("audit", "--node", "n2", "--tail", "1");
    assert.match(newest, new RegExp(` local .*\\(n3\\) +WorkloadService/Exec +${id} `));
    assert.match((await withToken(n2, token)("list")).err, /wants a valid token/);
    /** Reports whether a file of a node contains a text. */
    const has = async ({ host, dataDir }: LiveAgent, text: string) => {
      const args = ["-rqF", "--exclude-dir=containerd", "--", text, dataDir];
      return (await host.runCommand({ program: "grep", args, timeoutMs: 30_000 })).code === 0;
    };
    const [gossipKey] = (await n2.ok("keys", "show")).split(" ");
    assert(await has(n3, gossipKey));
    assert.equal(read(n3, "cluster.keyring"), read(n2, "cluster.keyring"));
    for (const secret of [read(n2, "token"), read(n2, "identity.key").split("\n")[1]]) {
      assert.deepEqual([await has(n2, secret), await has(n3, secret)], [true, false]);
    }
  });
});
