import assert from "node:assert/strict";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { Scene } from "./testing.ts";
import { volumeFindings } from "./volume_findings.ts";

Deno.test("check names a slow copy, whether writes wait for it or it was dropped", () => {
  const findings = (third: { isInSync: boolean; isSlow?: boolean }) => {
    const scene = new Scene(3);
    const copies = [["c", "n1"], ["d", "n2"], ["e", "n3"]].map(([id, nodeId]) => ({
      ...{ id, nodeId, nodeName: nodeId, isInSync: true },
      ...nodeId === "n3" && third,
    }));
    const mirroring = { ...PLAIN, wanted: 3, minCopies: 2, defaultsFor: 2, copies };
    scene.run("shop/db.1", {}, { volumes: [scene.volume("pg", {}, { mirroring })] });
    return volumeFindings(scene).map(({ status, text, remedy }) => `${status}: ${text}; ${remedy}`).join(
      "\n",
    );
  };
  assert.equal(findings({ isInSync: true }), "");
  assert.match(
    findings({ isInSync: true, isSlow: true }),
    /^warning: .* n3 cannot keep up; .* a faster link/,
  );
  assert.match(findings({ isInSync: false, isSlow: true }), /^warning: .* n3 is too slow; .* a faster link/);
});
