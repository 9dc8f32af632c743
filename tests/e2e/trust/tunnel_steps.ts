import assert from "node:assert/strict";
import { TestLan } from "../../support/lan.ts";
import { applyRemedies, assertClean, withFirewall } from "../support/firewall_steps.ts";
import type { LiveAgent } from "../support/live_agent.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

/** Adds a rule to the packets that arrive at a node, until the result is disposed. */
async function withRule({ host }: LiveAgent, rule: string): Promise<AsyncDisposable> {
  await host.run(
    "nft",
    `table ip steps { chain steps { type filter hook prerouting priority raw; ${rule}; }; }`,
  );
  return { [Symbol.asyncDispose]: async () => void await host.run("nft", "delete table ip steps") };
}

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2, n3], cluster } = trust;
  const spawn = (name: string, node: string) =>
    n1.spawn("--image", IMAGE, "--name", name, "--network", "tunnel", "--node", node);
  const [client, server] = [await spawn("tunnel-client", "n1"), await spawn("tunnel-server", "n2")];
  const inClient = async (script: string) => (await n1.cli(["exec", client, "sh", "-c", script])).out;
  const isServed = () =>
    cluster.until(
      "the client gets the page",
      async () => /^Hello/.test(await inClient("timeout 5 wget -qO- tunnel-server:8080/?private-words")),
    );
  const isChecked = (line: RegExp) =>
    cluster.until(`check prints ${line}`, async () => line.test((await n1.cli(["check", "--all"])).out));

  await test.step("captured traffic between the workloads of two nodes shows no payload", async () => {
    const file = `${n1.dir}/tunnel-packets`;
    {
      await using _ = await cluster.lan.capture(file);
      await isServed();
      await n1.curl(`http://${TestLan.address(1)}:8080/public-words`);
      await cluster.until(
        "plain text is captured",
        () => Deno.readTextFileSync(file).includes("public-words"),
      );
    }
    assert.doesNotMatch(Deno.readTextFileSync(file), /private-words|Hello/);
    assert.match((await n1.host.run("tcpdump", "-Z", "root", "-nr", file, "udp port 7947")).stdout, /UDP/);
  });

  await test.step("a workload does not reach the tunnel's port on any node", async () => {
    const [own, other] = [0, 2].map(TestLan.address);
    // Counts TFTP's requests, which begin with 0 1, once they are delivered.
    const count = (ports: number[]) =>
      `table ip steps { chain steps { type filter hook input priority 100; ${
        ports.map((port) => `udp dport ${port} @th,64,16 1 counter;`).join(" ")
      } }; }`;
    await using stack = new AsyncDisposableStack();
    for (const [{ host }, ports] of [[n1, [7947]], [n3, [8000, 8002]]] as const) {
      await host.run("nft", count([...ports]));
      stack.defer(async () => void await host.run("nft", "delete table ip steps"));
    }
    const counted = async ({ host }: LiveAgent) => (await host.run("nft", "list table ip steps")).stdout;
    await cluster.until("it reaches another port", async () => {
      await inClient(
        `for to in "${own} 7947" "${other} 8000" "${other} 8002"; do timeout 1 busybox tftp -g -r x -l - $to & done; wait`,
      );
      return /8002 .* packets [1-9]/.test(await counted(n3));
    });
    assert.match(await counted(n1), /7947 .* packets 0 /);
    assert.match(await counted(n3), /8000 .* packets 0 /);
  });

  await test.step("a workload does not reach the mirrors' ports of another node", async () => {
    await using _ = await withRule(n2, "tcp dport 7700-7899 counter; tcp dport 7900 counter");
    const counted = async () => (await n2.host.run("nft", "list table ip steps")).stdout;
    await cluster.until("it reaches another port", async () => {
      await inClient(
        `for port in 7700 7899 7900; do timeout 1 wget -q ${TestLan.address(1)}:$port & done; wait`,
      );
      return /7900 counter packets [1-9]/.test(await counted());
    });
    assert.match(await counted(), /7899 counter packets 0 /);
  });

  await test.step("members and check show a path's MTU and a blocked port", async () => {
    {
      await using _ = await withRule(n2, "udp dport 7947 ip length > 1400 drop");
      await isChecked(/^Detail: Node n1: its tunnel works: wireguard to n2, MTU 1312\.$/m);
      assert.match(await n1.ok("node", "list"), /^n2 .* wireguard, MTU 1312\nn3 .* wireguard, MTU 1420$/m);
      await cluster.until(
        "the route has it",
        async () => /mtu 1312/.test((await n1.host.run("ip", "route")).stdout),
      );
    }
    {
      await using _ = await withRule(n2, "udp dport 7947 drop");
      await isChecked(/^Critical: Node n1: .* of n2: no answer on UDP port 7947/m);
      assert.match(await n1.ok("node", "list"), /^n2 .* no response on 7947\/udp$/m);
    }
    await isChecked(/^Detail: Node n1: its tunnel works: wireguard to n2\b.* n3, MTU 1420\.$/m);
    await isServed();
  });

  await test.step("check names a chain that drops, and a token with a scope does not see it", async () => {
    const scoped = await trust.client("tunnel-reader", "--role", "read", "--scope", "tunnel-server");
    await using _ = await withFirewall(
      n2,
      "chain forward { type filter hook forward priority 0; policy drop; }",
    );
    const { code, out } = await scoped.cli(n1, "check", "tunnel-server");
    assert.equal(code, 2);
    assert.match(out, /^Critical: Node n2: its firewall .*\n {2}Fix: Ask an operator/m);
    assert.doesNotMatch(out, /inet filter/);
    const printed = await applyRemedies(n1, n2);
    assert.match(printed, /^Critical: Node n2: chain "forward" of nftables table "inet filter" drops/m);
    assert.match(printed, /^Critical: Node n1: the tunnel works, but .* those of n2\./m);
    await isServed();
    await assertClean(n1);
  });

  for (const id of [client, server]) await n1.ok("stop", id, "--grace", "0");
};
