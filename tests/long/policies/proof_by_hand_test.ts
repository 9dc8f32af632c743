import assert from "node:assert/strict";
import { memoryIdentity } from "../../../agent/trust/beacon/testing.ts";
import { compact } from "../../../agent/trust/proof/log.ts";
import { entryLine, peekLine, signBody } from "../../../agent/trust/proof/entry.ts";
import { exportText } from "../../../agent/trust/proof/export.ts";
import { openSealed, PROOFS_FORMAT, sealFile } from "../../../agent/trust/proof/sealed_file.ts";
import { followingBody, testLog } from "../../../agent/trust/proof/testing.ts";
import { busyDay, testExport } from "../../../agent/trust/usage/testing.ts";
import { verifyByHand } from "./by_hand.ts";

Deno.test("proofs are verified with jq and openssl as documented, forged ones are detected", async () => {
  const identity = memoryIdentity();
  const lines = testLog(identity, 4);
  await identity.rotate(1_000);
  await identity.rotate(2_000);
  const last = peekLine(lines[3])!;
  const next = signBody(followingBody(last as never), identity);
  const short = compact([...lines, entryLine(next)], { identity, nowMs: 9_000_000, keptBytes: 2_500 });
  for (const log of [[...lines, entryLine(next)], short]) {
    const text = exportText({ claim: identity, workload: "00000000000a", lines: log });
    assert.deepEqual(await verifyByHand(text), { code: 0, out: `VALID, exported by ${identity.nodeId}\n` });
    if (log === short) continue;
    const forgeries: [string, RegExp][] = [
      [
        text.replace(/"cpu_us":(\d)/, (_, digit) => `"cpu_us":${(Number(digit) + 1) % 10}`),
        /INVALID: a hash/,
      ],
      [
        text.replace(/("node_id":")(.)/, (_, name, digit) => name + (digit === "0" ? "1" : "0")),
        /INVALID: the id/,
      ],
      [text.split("\n").toSpliced(-3, 1).join("\n"), /INVALID: the chain/],
      [text.replace('"at_ms":1000,', '"at_ms":1001,'), /INVALID: a rotation's signature/],
      [
        text.replace(/("signature":")([^"]*)(")(?![\s\S]*"signature")/, `$1${peekLine(log[0])!.signature}$3`),
        /INVALID: a signature/,
      ],
    ];
    for (const [forged, reason] of forgeries) {
      assert.notEqual(forged, text);
      const { code, out } = await verifyByHand(forged);
      assert.equal(code, 1, out);
      assert.match(out, reason);
    }
  }
});

/** Changes bytes all over a file, one at a time, and expects the script to reject each result. */
async function assertChangesFail(file: Uint8Array): Promise<void> {
  const text = new TextDecoder().decode(file);
  // The bytes that no hash or signature covers directly: line feeds, the format, and the spare bits of base64.
  const edges = Array.from(text.matchAll(/\n|(?<=hypercore-\w+\/)\d|.(?===)/g), ({ index }) => index);
  const spread = Array.from({ length: 24 }, (_, i) => Math.floor(i * file.length / 24));
  for (const at of [...edges, ...spread]) {
    const { code, out } = await verifyByHand(file.with(at, file[at] ^ 3));
    assert.notEqual(code, 0, `byte ${at}: ${out}`);
  }
}

Deno.test("the documented script verifies the logs of several nodes and their seal", async () => {
  const [identity, other] = [memoryIdentity(), memoryIdentity()];
  const sections = [identity, other].map((claim) => ({ claim, lines: testLog(claim, 2) }));
  const seal = (missing: string[]) =>
    sealFile({ format: PROOFS_FORMAT, about: { missing }, sections }, { identity, nowMs: 1 });
  assert.deepEqual(await verifyByHand(seal([])), { code: 0, out: `VALID, exported by ${identity.nodeId}\n` });
  assert.deepEqual(await verifyByHand(seal(["run 3"])), {
    code: 1,
    out: `INCOMPLETE, exported by ${identity.nodeId}: run 3\n`,
  });
  const lines = new TextDecoder().decode(seal([])).split("\n");
  assert.equal((await verifyByHand(lines.toSpliced(-2, 1).join("\n"))).out, "INVALID: the seal\n");
  assert.equal((await verifyByHand(lines.toSpliced(1, 1).join("\n"))).out, "INVALID: there is no seal\n");
  await assertChangesFail(seal([]));
});

Deno.test("the documented script verifies exported usage, and prints its figures", async () => {
  const nodes = [memoryIdentity(), memoryIdentity()];
  const file = await testExport(nodes, { days: [0, 1] });
  const by = `exported by ${nodes[0].nodeId}`;
  /** Returns the output for so many hours of `busyDay`. */
  const figures = (hours: number) => {
    const { volumes: _, ...day } = busyDay("n1", { name: "shop", dayMs: 0 });
    const lines = Object.entries(day).flatMap(([name, sums]) =>
      Array.isArray(sums) ? `shop ${name} ${sums[0] * hours}\n` : []
    );
    return lines.sort().join("");
  };
  assert.deepEqual(await verifyByHand(file), { code: 0, out: `${figures(72)}VALID, ${by}\n` });
  const gapped = await verifyByHand(await testExport(nodes, { days: [0], hasGap: true }));
  assert.deepEqual(gapped, { code: 1, out: `${figures(24)}INCOMPLETE, ${by}: node n2: it is down\n` });
  const opened = openSealed(file);
  assert("sections" in opened);
  const { lines } = opened.sections[1];
  opened.sections[1].lines = lines.with(0, lines[0].replace("2000000", "9000000"));
  assert.equal(
    (await verifyByHand(sealFile(opened, { identity: nodes[0], nowMs: 1 }))).out,
    "INVALID: a hash\n",
  );
  const released = await Deno.readFile(new URL("../../formats/0.6.0/usage.jsonl", import.meta.url));
  assert.match((await verifyByHand(released)).out, /^shop network_out_bytes 3154588$.*^VALID/ms);
  const twice = await verifyByHand(await testExport(nodes, { days: [0, 0] }));
  assert.equal(twice.out, "INVALID: a record appears twice\n");
  await assertChangesFail(file);
});
