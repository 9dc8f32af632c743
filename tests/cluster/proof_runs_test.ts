import assert from "node:assert/strict";
import { NameOwners } from "../../agent/trust/usage/owners.ts";
import { ProofLogs, PROOFS_DIR } from "../../agent/trust/proof/log.ts";
import { testLog } from "../../agent/trust/proof/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { MemoryEngine, withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

interface Verdict {
  result: string;
  reason?: string;
  cpuUs: number;
  parts: { name: string; node: string; cpuUs: number }[];
}

const ADMIN = "a".repeat(64);

function cli({ running }: TestNode, args: string[], token: string = ADMIN) {
  return runCli([...args, "--api", `127.0.0.1:${running.apiAddress.port}`], {
    env: { HYPERCORE_TOKEN: token },
  });
}

async function ok(node: TestNode, ...args: string[]): Promise<string> {
  const { code, out, err } = await cli(node, args);
  assert.equal(code, 0, err);
  return out.trim();
}

async function verify(node: TestNode, subject: string): Promise<Verdict> {
  const { code, out, err } = await cli(node, ["proof", "verify", subject, "--json"]);
  assert.notEqual(out, "", err);
  const verdict: Verdict = JSON.parse(out);
  assert.equal(code === 0, verdict.result === "VALID");
  return verdict;
}

Deno.test("proofs follow a workload through moves, deploys and its removal", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({
    config: { proofIntervalMs: 200 },
    parts: { token: ADMIN, engine: Object.assign(new MemoryEngine(), { onExec: withoutShell() }) },
  }));
  const [n1, n2, n3] = cluster.nodes;
  const [id] = (await ok(n1, "spawn", "web:1", "--name", "acme-meter", "--node", "n1")).split("\n");
  const file = `${n3.dataDir}/export.jsonl`;
  const untilParts = (subject: string, count: number) =>
    until(`${subject} has ${count} parts`, async () => {
      const { out } = await cli(n3, ["proof", "verify", subject, "--json"]);
      return out !== "" && JSON.parse(out).parts?.length === count;
    });

  await t.step("a third node adds up the runs before and after a move", async () => {
    n1.engine.use(id, { cpuUs: 900_000 });
    await untilParts(id, 1);
    await until("the CPU time is proven", async () => (await verify(n3, id)).cpuUs >= 900_000);
    await ok(n1, "move", id, "--to", "n2", "--min-uptime", "1ms");
    await untilParts(id, 2);
    const { result, cpuUs, parts } = await verify(n3, "acme-meter");
    assert.deepEqual(
      [result, ...parts.map(({ node }) => node)],
      ["VALID", n1.identity.nodeId, n2.identity.nodeId],
    );
    assert(parts[0].cpuUs >= 900_000);
    assert.equal(cpuUs, parts[0].cpuUs + parts[1].cpuUs);
  });

  await t.step("a removed workload is found by id and name, and its export verifies", async () => {
    await ok(n1, "remove", id);
    await until("n3 has forgotten it", () => n3.running.cluster.core.find(id).kind === "none");
    for (const subject of [id, "acme-meter"]) assert.equal((await verify(n3, subject)).parts.length, 2);
    assert.equal(JSON.parse(await ok(n3, "proof", "show", id, "--json")).body.node, n2.identity.nodeId);
    await ok(n3, "proof", "export", id, "--output", file);
    const { result, parts } = await verify(n3, file);
    assert.deepEqual([result, parts.length], ["VALID", 2]);
  });

  await t.step("another node counts the runs that a checkpoint has replaced", async () => {
    const { identity, dataDir } = n1;
    const logs = new ProofLogs({ dir: `${dataDir}/${PROOFS_DIR}`, log: silentLog, maxLogBytes: 8_000 });
    const log = await logs.open("00000000000a");
    for (const line of testLog(identity, 10, (generation) => ({ generation, cpu_us: 7 }))) {
      await log.append(JSON.parse(line), { identity, nowMs: 0 });
    }
    assert((await log.lines()).length < 10);
    const { result, cpuUs } = await verify(n3, "00000000000a");
    assert.deepEqual([result, cpuUs], ["VALID", 70]);
  });

  await t.step("a service has the proofs of its replaced replicas", async () => {
    for (const [imageRef, node] of [["web:1", "n1"], ["web:2", "n2"]]) {
      const template = { imageRef, node, memory: 64, health: { test: ["CMD", "true"] } };
      const application = { name: "shop", services: [{ name: "web", stopFirst: true, template }] };
      await Array.fromAsync(
        clientOf(n1, AppService).deploy({ application }, { headers: { authorization: `Bearer ${ADMIN}` } }),
      );
    }
    await untilParts("shop/web", 2);
    const { result, parts } = await verify(n3, "shop/web");
    assert.deepEqual([result, ...parts.map(({ name }) => name)], ["VALID", "shop/web.1", "shop/web.1"]);
  });

  await t.step("a token with a scope gets its own proofs, but none of an earlier owner", async () => {
    const { token } = JSON.parse(
      await ok(n1, "token", "create", "acme", "--role", "read", "--scope", "acme-*", "--json"),
    );
    await untilRecordsAgree(cluster.nodes);
    const codes = (subject: string) =>
      Promise.all(["verify", "export", "show"].map(async (command) => {
        return (await cli(n3, ["proof", command, subject], token)).code;
      }));
    for (const subject of [id, "acme-meter"]) assert.deepEqual(await codes(subject), [0, 0, 0], subject);
    const others = JSON.parse(await ok(n3, "proof", "verify", "shop", "--json")).parts;
    for (const subject of ["shop", "shop/web", others[0].workload, others[1].workload]) {
      assert.deepEqual(await codes(subject), [1, 1, 1], subject);
    }
    await new NameOwners(n3.running.records).end("acme-*");
    assert.deepEqual(await codes(id), [1, 1, 1]);
  });

  await t.step("a lost log and a silent node are named, also in the export", async () => {
    await Deno.remove(`${n1.dataDir}/${PROOFS_DIR}/${id}.jsonl`);
    const lost = await verify(n3, id);
    assert.deepEqual(
      [lost.result, lost.reason],
      ["INCOMPLETE", `workload ${id}: the proofs of run 1 are missing`],
    );
    await n1[Symbol.asyncDispose]();
    await ok(n3, "proof", "export", "shop/web", "--output", `${file}.2`);
    for (const subject of ["shop/web", `${file}.2`]) {
      const { result, reason } = await verify(n3, subject);
      assert.deepEqual([result, reason], ["INCOMPLETE", 'node "n1" did not send its proofs']);
    }
    const [current] = n3.running.cluster.core.list().filter(({ nodeName }) => nodeName === "n2");
    assert.equal((await verify(n3, current.workload.id)).result, "VALID", "it never ran on n1");
  });
});
