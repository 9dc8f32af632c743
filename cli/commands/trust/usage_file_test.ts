import assert from "node:assert/strict";
import { memoryIdentity } from "../../../agent/trust/beacon/testing.ts";
import { signBody } from "../../../agent/trust/proof/entry.ts";
import { openSealed, sealFile } from "../../../agent/trust/proof/sealed_file.ts";
import { testExport } from "../../../agent/trust/usage/testing.ts";
import { canonicalJson, type CanonicalValue } from "../../../runtime/lib/json.ts";
import { runCli } from "../../testing/run_cli.ts";

const nodes = [memoryIdentity(), memoryIdentity()];
const days = [0, 1, 2];

/** Returns the exit code and output of `proof verify` for a file. */
async function verify(file: Uint8Array, ...args: string[]): Promise<string> {
  const path = await Deno.makeTempFile();
  try {
    await Deno.writeFile(path, file);
    const { code, out } = await runCli(["proof", "verify", path, ...args]);
    return `${code} ${out}`;
  } finally {
    await Deno.remove(path);
  }
}

Deno.test("exported usage is verified and added up without a cluster", async () => {
  const file = await testExport(nodes, { days });
  assert.match(await verify(file), /^0 VALID\n[^]*\nshop +120\.000 +180\.0 +15\.000 +60\.000 /);
  const { result, usage: [{ cpuSeconds }], exportedBy } = JSON.parse((await verify(file, "--json")).slice(2));
  assert.deepEqual([result, cpuSeconds, exportedBy], ["VALID", 180, nodes[0].nodeId]);
  assert.match(await verify(file, "--node-id", nodes[0].nodeId), /^0 VALID/);
  assert.match(await verify(file, "--node-id", nodes[1].nodeId), /^1 INVALID: it comes from node/);
  assert.match(await verify(file.with(file.length - 400, 0x20)), /^1 INVALID: it was changed/);
});

Deno.test("exported usage with a gap or an omitted record is incomplete", async () => {
  assert.match(
    await verify(await testExport(nodes, { days, hasGap: true })),
    /^1 INCOMPLETE[^]*"n2".*it is down/,
  );
  assert.match(
    await verify(await testExport(nodes, { days: [0, 2] })),
    /^1 INCOMPLETE[^]*lacks a record of "shop"/,
  );
});

Deno.test("the exporting node cannot repeat, change or invent another node's usage", async () => {
  assert.match(await verify(await testExport(nodes, { days: [0, 0] })), /^1 INVALID: .*it appears twice/);
  const invented = await testExport([nodes[0]], { days, change: { node: nodes[1].nodeId } });
  assert.match(await verify(invented), /^1 INVALID: .*another node has signed it/);
  const opened = openSealed(await testExport(nodes, { days }));
  assert("sections" in opened);
  const { lines } = opened.sections[1];
  opened.sections[1].lines = lines.with(0, lines[0].replace("1500000", "9500000"));
  const resealed = sealFile(opened, { identity: nodes[0], nowMs: 1 });
  assert.match(await verify(resealed), /^1 INVALID: .*its hash does not match/);
});

Deno.test("the figures of a supplement are added up, and cannot be changed or moved", async () => {
  const file = await testExport(nodes, { days });
  const [{ externalOutBytes, reservedCpuSeconds }] =
    JSON.parse((await verify(file, "--json")).slice(2)).usage;
  assert.deepEqual([externalOutBytes, reservedCpuSeconds], [240_000_000, 216_000]);
  const forged = (change: (record: Record<string, CanonicalValue>, lines: string[]) => CanonicalValue) => {
    const opened = openSealed(file);
    assert("sections" in opened);
    const lines = [...opened.sections[1].lines];
    opened.sections[1].lines = lines.with(0, canonicalJson(change(JSON.parse(lines[0]), lines)));
    return verify(sealFile(opened, { identity: nodes[0], nowMs: 1 }));
  };
  const raised = await forged((_, [line]) => JSON.parse(line.replace("2000000", "9000000")));
  assert.match(raised, /^1 INVALID: .*its hash does not match/);
  const moved = await forged((record, lines) => ({ ...record, supplement: JSON.parse(lines[1]).supplement }));
  assert.match(moved, /^1 INVALID: .*it is not a usage record/);
  const resigned = await forged((record) => ({
    ...record,
    supplement: signBody(Object(record.supplement).body, nodes[0]),
  }));
  assert.match(resigned, /^1 INVALID: .*its supplement has another key/);
});

Deno.test("an export of usage has a maximum size", async () => {
  await assert.rejects(testExport(nodes, { days, maxBytes: 2_000 }), { code: "exhausted" });
});

Deno.test("concurrent exports of usage share the maximum size", async () => {
  const options = { days, maxBytes: (await testExport(nodes, { days })).length };
  const results = await Promise.allSettled([testExport(nodes, options), testExport(nodes, options)]);
  assert.match(results.find((each) => each.status === "rejected")?.reason.message, /other exports/);
  await testExport(nodes, options);
});

Deno.test("usage that 0.6.0 has exported is valid, and has the same totals", async () => {
  const file = await Deno.readFile(new URL("../../../tests/formats/0.6.0/usage.jsonl", import.meta.url));
  const { result, usage: [used] } = JSON.parse((await verify(file, "--json")).slice(2));
  assert.equal(result, "VALID");
  assert.partialDeepStrictEqual(used, {
    name: "shop",
    runningSeconds: 15.69,
    cpuSeconds: 0.040997,
    volumeGibHours: 0.000003814697265625,
    networkInBytes: 6_015,
    networkOutBytes: 3_154_588,
    externalOutBytes: 0,
  });
  assert.equal(Math.round(used.memoryGibHours * 2 ** 20 * 3_600), 5_608);
});
