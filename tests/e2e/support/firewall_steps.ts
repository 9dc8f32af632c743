import assert from "node:assert/strict";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "./live_agent.ts";

const CONF = "/etc/nftables.conf";
const NETWORK_TOPICS = ["port", "tunnel", "network", "firewall"];

/**
 * Gives a node an nftables.conf of its own with these chains in the table `inet filter`, and adds that table. `reload` loads the file as a
 * boot does, which also removes the agent's rules. Disposal removes both. The node's host must have its own mounts.
 */
export async function withFirewall(
  { host, dir }: LiveAgent,
  chains: string,
): Promise<AsyncDisposable & { reload(): Promise<unknown> }> {
  const table = `table inet filter {\n${chains}\n}`;
  await Deno.writeTextFile(`${dir}/nftables.conf`, `flush ruleset\n${table}`);
  await host.run("mount", "--bind", `${dir}/nftables.conf`, CONF);
  await host.run("nft", table);
  return {
    reload: () => host.run("nft", "-f", CONF),
    [Symbol.asyncDispose]: async () =>
      void await host.run("sh", "-c", `umount ${CONF}; nft delete table inet filter`),
  };
}

/** Runs `check` on `via`, which must fail, and then the commands that it prints for the firewall of `node`. Returns its output. */
export async function applyRemedies(via: LiveAgent, node: LiveAgent): Promise<string> {
  const { code, out } = await via.cli(["check", "--all"]);
  const commands = out.matchAll(new RegExp(`as root on ${node.name}\\b.*\\n((?: {4}.*\\n)+)`, "g"));
  const script = Array.from(commands, ([, lines]) => lines).join("");
  assert.ok([1, 2].includes(code) && script !== "", out);
  await node.host.run("sh", "-ec", script);
  return out;
}

/** Returns the lines of `check` about the network that are not ok, as `topic subject: text. remedy`. */
export async function problemsOf(agent: LiveAgent): Promise<string[]> {
  const { code, out, err } = await agent.cli(["check", "--json"]);
  assert.notEqual(code, 3, err);
  const findings: Record<string, string>[] = JSON.parse(out).findings;
  const problems = findings.filter(({ status, topic }) => status !== "ok" && NETWORK_TOPICS.includes(topic));
  assert.ok(code !== 0 || problems.length === 0);
  return problems.map(({ topic, subject, text, remedy }) => `${topic} ${subject}: ${text}. ${remedy}`);
}

/** Asserts that the first `check` finds no fault in the network. */
export async function assertClean(agent: LiveAgent): Promise<void> {
  assert.deepEqual(await problemsOf(agent), []);
}

/** Waits until `check` finds no fault in the network. */
export async function untilClean(agent: LiveAgent): Promise<void> {
  let problems: string[] = [];
  await until(
    () => `check is clean: ${problems}`,
    async () => (problems = await problemsOf(agent)).length === 0,
  );
}
