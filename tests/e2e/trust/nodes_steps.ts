import assert from "node:assert/strict";
import { TAG } from "../../../agent/cluster/core/tags.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../support/live_agent.ts";
import { findOn, memberOf } from "../support/live_cluster.ts";
import { clientWith, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2, n3], neighbor: id } = trust;

  await test.step("a workload spawned on one node answers at its URL on every node", async () => {
    for (const agent of [n1, n2, n3]) {
      await until(`${agent.name} serves it`, async () => /hello|serving/i.test(await agent.page(id)));
      assert.equal((await findOn(agent, id))?.node, "n2");
    }
    /** Reports whether the workload can connect to a TCP port. */
    const reaches = async (address: string, port: number) =>
      (await n2.cli(["exec", id, "sh", "-c", `echo | nc -w 3 ${address} ${port}`])).code === 0;
    const members = await Promise.all(trust.agents.map(async ({ name }) => (await memberOf(n1, name))!));
    const open = await Promise.all(members.map(async ({ name, address, tags }) => {
      const [host, gossipPort] = address.split(":");
      assert.equal(await reaches(host, 8080), true, `the proxy of ${name}`);
      const ports = [Number(gossipPort), Number(tags[TAG.hopPort])];
      return (await Promise.all(ports.map((port) => reaches(host, port)))).map((isOpen) =>
        `${name} ${isOpen}`
      );
    }));
    assert.deepEqual(open.flat().sort(), ["n1", "n1", "n2", "n2", "n3", "n3"].map((name) => `${name} false`));
    // Runs `hypercore node attest` and returns the verified statement.
    const attested = async (...args: string[]) => {
      const answer = JSON.parse(await n1.ok("node", "attest", ...args, "--json"));
      assert.equal(answer.verified, true);
      return answer.statement;
    };
    assert.equal((await attested("n2")).name, "n2");
    assert.match((await attested("n3", "--type", "state-hash")).root, /^[0-9a-f]{64}$/);
    const { workload, status, image_digest } = await attested("--workload", id);
    assert.deepEqual([workload, status], [id, "running"]);
    assert.match(image_digest, /^sha256:/);
    const elsewhere = await n1.cli(["node", "attest", "n3", "--workload", id]);
    assert.equal(elsewhere.code, 1);
    assert.match(elsewhere.out, /REFUSED: it refused: .*does not run here/);
    await until("every node's beacon is here, with what its machine can do", async () => {
      const { registry, beacons } = JSON.parse(await n3.ok("beacon", "--json"));
      assert.equal(registry, "standalone");
      const ours = beacons.filter(({ node }: { node: string }) => /^n[123]$/.test(node));
      return ours.length === 3 && ours.every((each: Record<string, unknown>) => {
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
      await n3.ok("node", "info"),
      /^access +EVERYONE who takes part in gossip can start and stop workloads$/m,
    );
    assert.doesNotMatch(await n1.ok("node", "info"), /^access /m);
  });

  await test.step("root on a node has the cluster's keys, but not the keys of other nodes", async () => {
    const read = ({ dataDir }: LiveAgent, file: string) => Deno.readTextFileSync(`${dataDir}/${file}`).trim();
    const token = read(n3, "token");
    assert.equal((await clientWith(token).cli(n3, "exec", id, "true")).code, 0);
    const entries = await n1.ok("audit", "--node", "n2");
    assert.match(entries, new RegExp(` local .*\\(n3\\) +WorkloadService/Exec +${id} `));
    assert.match((await clientWith(token).cli(n2, "list")).err, /requires a valid token/);
    /** Reports whether a file of a node contains a text. */
    const has = async ({ host, dataDir }: LiveAgent, text: string) => {
      const args = ["-rqF", "--exclude-dir=containerd", "--exclude=reserve", "--", text, dataDir];
      return (await host.runCommand({ program: "grep", args, timeoutMs: 30_000 })).code === 0;
    };
    const [gossipKey] = (await n2.ok("gossip", "keys", "show")).split(" ");
    assert(await has(n3, gossipKey));
    assert.equal(read(n3, "cluster.keyring"), read(n2, "cluster.keyring"));
    for (const secret of [read(n2, "token"), read(n2, "identity.key").split("\n")[1]]) {
      assert.deepEqual([await has(n2, secret), await has(n3, secret)], [true, false]);
    }
  });
};
