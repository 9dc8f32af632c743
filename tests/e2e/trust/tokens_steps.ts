import assert from "node:assert/strict";
import { MAX_RECORDED_BURST, RESERVED_FOR_CHANGES } from "../../../agent/api/call_limits.ts";
import type { LiveAgent, Outcome } from "../support/live_agent.ts";
import { clientWith, IMAGE, type Steps } from "./trust_cluster.ts";

const HTTP = "http://127.0.0.1:8001";
/** Script that prints a line five times per second. */
const TICKS = "while :; do echo tick; usleep 200000; done";
const LOST = /Cannot go on: the API token or the login is no longer valid/;
/** Lifetimes of a token, seconds. The next one is tried if a busy machine has not opened all streams within one. */
const LIFETIMES = [4, 12, 36];
/** Number of requests that one process of curl sends. */
const BATCH = 100;

/** Sends {@linkcode BATCH} requests to the HTTP API. Returns their statuses. */
async function flood(agent: LiveAgent, { token, path }: { token: string; path: string }): Promise<string[]> {
  const flags = ["-H", `authorization: Bearer ${token}`, "-w", "\nstatus %{http_code}\n"];
  const output = await agent.curl(...flags, `${HTTP}${path}[1-${BATCH}]`);
  return Array.from(output.matchAll(/^status (\d+)$/gm), ([, status]) => status);
}

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2], cluster, neighbor } = trust;
  /** Returns the calls of a client in the audit log of n1, with their results. */
  const entriesOf = async (name: string) =>
    (await n1.ok("audit", "--node", "n1", "--tail", "5000", "--json")).trim().split("\n")
      .map((line) => JSON.parse(line)).filter(({ who }) => who === name)
      .map(({ call, result }) => `${call} ${result}`);

  await test.step("expiry ends open streams, also those that another node serves", async () => {
    const id = await n1.spawn("--image", IMAGE, "--node", "n2", "--", "/bin/sh", "-c", TICKS);
    const streams = [
      ["exec", id, "sh", "-c", "echo tick; exec sleep 4321"],
      ["attach", id, "--no-stdin"],
      ["logs", "-f", id],
    ];
    let outcomes: Outcome[] = [];
    for (const seconds of LIFETIMES) {
      const token = await n2.ok(
        "token",
        "create",
        `brief${seconds}`,
        "--role",
        "operate",
        "--ttl",
        `${seconds}s`,
      );
      const client = clientWith(token.trim());
      await cluster.until(
        "n1 knows the token",
        async () => (await n1.ok("token", "list")).includes(`brief${seconds}`),
      );
      outcomes = await Promise.all(
        [n1, n2].flatMap((agent) => streams.map((args) => client.cli(agent, ...args))),
      );
      if (outcomes.every(({ out }) => out.includes("tick"))) break;
    }
    for (const { code, out, err } of outcomes) {
      assert.match(out, /tick/, err);
      assert.match(err, LOST);
      assert.notEqual(code, 0);
    }
    await cluster.until(
      "the commands have ended",
      async () => !/sleep 4321/.test(await n2.ok("exec", id, "ps")),
    );
    await n1.ok("stop", id, "--grace", "0");
  });

  await test.step("a token cannot flood the audit log, and the agent's log has its entries", async () => {
    const [reader, operator] = await Promise.all(
      ["read", "operate"].map((role) => trust.client(`flood-${role}`, "--role", role)),
    );
    assert.deepEqual(await flood(n1, { ...reader, path: "/stop?id=none-" }), Array(BATCH).fill("403"));
    // The number of the others follows after a minute.
    assert((await entriesOf("flood-read")).length <= 2);
    assert.equal((await entriesOf("flood-read"))[0], "/stop permission_denied");

    assert.equal((await operator.cli(n1, "exec", neighbor, "true")).code, 0);
    const statuses: string[] = [];
    while (!statuses.includes("429")) {
      assert(statuses.length < 2 * MAX_RECORDED_BURST, "no call is refused");
      statuses.push(...await flood(n1, { ...operator, path: `/files?id=none&path=/${statuses.length}-` }));
    }
    assert(statuses.indexOf("429") >= MAX_RECORDED_BURST - RESERVED_FOR_CHANGES - 2);
    const entries = await entriesOf("flood-operate");
    assert(entries.includes("WorkloadService/Exec ok") && entries.includes("/files rate_limited"));
    assert.equal((await operator.cli(n1, "list")).code, 0);
    await n1.ok("exec", neighbor, "true");
    const line = `info +audit who=flood-operate \\S+ call=WorkloadService/Exec object=${neighbor} result=ok`;
    assert.match(await Deno.readTextFile(n1.logFile), new RegExp(line));
  });

  await test.step("a copy of a dashboard login works on no node after the logout", async () => {
    const { token } = await trust.client("browser", "--role", "read");
    const login = await n1.curl("-i", "-X", "POST", "-H", `authorization: Bearer ${token}`, `${HTTP}/login`);
    const [cookie, key] = [/^set-cookie: ([^;]+)/mi, /"key":"([^"]+)"/].map((part) => part.exec(login)![1]);
    const session = ["-H", `cookie: ${cookie}`, "-H", `hypercore-session: ${key}`];
    const statuses = () =>
      Promise.all(
        [n1, n2].map((agent) =>
          agent.curl(...session, "-o", "/dev/null", "-w", "%{http_code}", `${HTTP}/list`)
        ),
      );
    assert.deepEqual(await statuses(), ["200", "401"]);

    // An empty request of the Connect protocol: flags, length and content.
    await Deno.writeTextFile(`${n1.dir}/watch.request`, "\0\0\0\0\x02{}");
    const output = `${n1.dir}/watch.response`;
    await Deno.writeTextFile(output, "");
    const watching = n1.curl(
      ...[...session, "-m", "55", "-N", "-o", output, "-H", "content-type: application/connect+json"],
      ...["--data-binary", `@${n1.dir}/watch.request`, `${HTTP}/hypercore.v1.DashboardService/Watch`],
    );
    await cluster.until("the stream is open", () => Deno.readTextFileSync(output).includes(neighbor));
    await n1.curl(...session, "-X", "POST", `${HTTP}/logout`);
    assert.deepEqual(await statuses(), ["401", "401"]);
    await watching;
    assert.match(await Deno.readTextFile(output), LOST);
  });
};
