/**
 * A mirrored PostgreSQL serves while all agents are stopped: a part of `make test-long NAME=mirrors`. HYPERCORE_TEST_STOPPED_SECONDS sets the
 * length of the first stop (600); the agents then start within a minute.
 */
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { QUORUM_REGAINED_MS, TAKEOVER_MS } from "../../../agent/cluster/core/limits.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { PROGRAMS } from "../../support/postgres.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { startMirroredDatabase } from "../../e2e/support/mirrored_database.ts";

const STOPPED_MS = 1_000 * Number(Deno.env.get("HYPERCORE_TEST_STOPPED_SECONDS") ?? 600);
/** Pause between the commits of a client, and their timeout; milliseconds. */
const [PAUSE_MS, TIMEOUT_MS] = [400, 30_000];
const INSERT = "insert into visits default values returning 'committed';\n";

/** Commits through a node's published port until `signal` aborts, in turns over one held connection and a new one. Throws the first error. */
async function keepCommitting(host: TestHost, { node, signal }: { node: number; signal: AbortSignal }) {
  const address = TestLan.address(node), program = `${PROGRAMS}/psql`;
  const args = [
    "-XqAt",
    "--set=ON_ERROR_STOP=1",
    `host=${address} user=postgres sslmode=disable gssencmode=disable`,
  ];
  await using held = host.spawn(program, args, { stdin: "piped", stdout: "piped" });
  const [input, output] = [held.stdin.getWriter(), held.stdout.getReader()];
  try {
    for (; !signal.aborted; await setTimeout(PAUSE_MS)) {
      await input.write(new TextEncoder().encode(INSERT));
      const { value } = await untilAborted(output.read(), AbortSignal.timeout(TIMEOUT_MS));
      assert.equal(
        new TextDecoder().decode(value),
        "committed\n",
        `the held connection to ${address} has ended`,
      );
      const { code, stderr } = await host.runCommand({ program, args, stdin: INSERT, timeoutMs: TIMEOUT_MS });
      assert.equal(code, 0, stderr);
    }
  } finally {
    // Either pipe may be broken.
    await Promise.allSettled([input.abort(), output.cancel()]);
  }
}

Deno.test("clients of a mirrored database see no error while all agents are stopped", async (t) => {
  await using scene = await startMirroredDatabase();
  const { cluster, cluster: { agents, lan }, clients, inSync, takesOver } = scene;
  const [primary, mirror] = await inSync(), [voter] = agents;
  await clients.query(0, "create table visits ()");
  const stop = (agent: LiveAgent) => agent.end("SIGTERM");
  const start = async (order: LiveAgent[], withinMs: number) => {
    await Promise.all(order.map((agent, index) => setTimeout(index * withinMs / 2).then(() => agent.run())));
  };
  const unnoticed = (name: string, disturb: () => Promise<unknown>) =>
    step(t, name, async () => {
      const end = new AbortController(), errors: string[] = [];
      const running = agents.map((_, node) =>
        keepCommitting(lan.hosts.at(-1)!, { node, signal: end.signal })
          .catch((error) => errors.push(`${new Date().toISOString()} ${error}`))
      );
      try {
        await disturb();
        await cluster.isWhole();
        assert.deepEqual((await inSync()).map(({ name }) => name), [primary.name, mirror.name]);
      } finally {
        end.abort();
        await Promise.all(running);
      }
      assert.deepEqual(errors, [], `${errors.join("\n")}\n${await cluster.logs()}`);
    });
  /** Longer than the others wait for a node that is dead. */
  const lateMs = QUORUM_REGAINED_MS + 2 * TAKEOVER_MS;

  await unnoticed("they stop one by one, and the holder's returns last", async () => {
    for (const agent of [primary, mirror, voter]) await stop(agent);
    await setTimeout(STOPPED_MS);
    await start([voter, mirror], STOPPED_MS / 10);
    await setTimeout(Math.max(lateMs, STOPPED_MS / 20));
    await primary.run();
  });
  await unnoticed("they stop at once, and the mirror's returns last", async () => {
    await Promise.all(agents.map(stop));
    await start([primary, voter, mirror], Math.max(lateMs, STOPPED_MS / 10));
  });
  await unnoticed("the holder's agent crashes", async () => {
    await primary.end("SIGKILL");
    await setTimeout(lateMs);
    await primary.run();
  });
  await step(t, "the mirror takes over from a machine that dies after its agent was stopped", async () => {
    await stop(primary);
    await primary.killMachine();
    assert.ok(await takesOver(mirror));
    await clients.check(agents.indexOf(mirror));
  });
});
