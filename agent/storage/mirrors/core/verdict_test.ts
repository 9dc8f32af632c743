import assert from "node:assert/strict";
import {
  GRACE_MS,
  judge,
  judgeBriefly,
  PATIENCE_MS,
  type Reach,
  StallVerdicts,
  type Verdict,
} from "./verdict.ts";

const well = { loss: 0, isResponsive: true }, lossy = { loss: 0.5, isResponsive: true };
const dead = { loss: 1, isResponsive: false }, starved = { loss: 0, isResponsive: false };

Deno.test("a witness blames a primary only if it reaches a mirror well", () => {
  const rows: [holder: Reach, mirrors: Reach[], long: Verdict, brief?: Verdict][] = [
    [well, [dead], "mirror", "mirror"],
    [well, [lossy, starved], "mirror", "mirror"],
    [starved, [dead], "mirror", "mirror"],
    [lossy, [dead], "mirror"],
    [well, [well], "neither", "neither"],
    [well, [], "neither", "neither"],
    [lossy, [well], "holder"],
    [dead, [dead, well], "holder"],
    [lossy, [lossy], "unsure"],
    [lossy, [starved], "unsure"],
    [lossy, [], "unsure"],
    [dead, [dead], "unsure"],
    [starved, [well], "unsure"],
    [{ ...well, loss: 0.1 }, [well], "unsure"],
  ];
  for (const [holder, mirrors, long, brief] of rows) {
    const evidence = { holder, mirrors };
    assert.deepEqual([judge(evidence), judgeBriefly(evidence)], [long, brief], JSON.stringify(evidence));
  }
});

Deno.test("a primary drops its last mirror once it is cleared, or none takes over", () => {
  const firstDropMs = (verdicts: Record<number, Verdict>, needsGrace = true) => {
    const suspicion = new StallVerdicts();
    return Object.keys(verdicts).map(Number).find((nowMs) =>
      suspicion.allowsDrop(verdicts[nowMs], { nowMs, needsGrace })
    );
  };
  assert.equal(firstDropMs({ 0: "mirror" }), 0);
  assert.equal(firstDropMs({ 0: "neither" }, false), 0);
  assert.equal(firstDropMs({ 0: "neither", 1: "neither", [GRACE_MS]: "neither" }), GRACE_MS);
  assert.equal(firstDropMs({ 0: "neither", 1: "unsure", [GRACE_MS]: "neither" }), undefined);
  assert.equal(
    firstDropMs({ 0: "holder", [PATIENCE_MS - 1]: "unsure", [PATIENCE_MS]: "holder" }, false),
    PATIENCE_MS,
  );
});
