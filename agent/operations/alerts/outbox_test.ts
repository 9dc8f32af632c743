import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Alert } from "./alert_plan.ts";
import { Outbox } from "./outbox.ts";

const STEP_MS = 5_000;

Deno.test("every acceptable alert is delivered once, whichever others are rejected", () => {
  for (let seed = 1; seed <= 20; seed++) {
    const random = seededRandom(seed);
    const outbox = new Outbox();
    const due = new Set<Alert>();
    const isBad = ({ subject }: Alert) => subject.startsWith("bad");
    let attempts = 0;
    for (let step = 0; step < 1_500; step++) {
      const nowMs = step * STEP_MS;
      for (let count = step < 3 ? 1 + random.int(4) : 0; count > 0; count--) {
        const subject = `${random.int(4) === 0 ? "bad" : "good"} ${step} ${count}`;
        due.add(fake<Alert>({ topic: "disk", subject, aspect: "", status: "warning", state: "firing" }));
      }
      const alerts = outbox.next([...due], nowMs);
      if (alerts.length === 0) continue;
      attempts++;
      if (random.int(10) === 0) outbox.noteUnavailable(nowMs);
      else if (alerts.some(isBad)) outbox.noteRejected(alerts, nowMs);
      else {
        outbox.noteDelivered(alerts);
        for (const alert of alerts) assert.ok(due.delete(alert), `seed ${seed}`);
      }
    }
    assert.deepEqual([...due].filter((alert) => !isBad(alert)), [], `seed ${seed}`);
    assert.equal(outbox.hasRejected, due.size > 0, `seed ${seed}`);
    assert.ok(attempts < 100, `seed ${seed}: ${attempts} attempts`);
  }
});
