import assert from "node:assert/strict";
import { afterFailure, type Delivery, type Failure, type NextStep } from "./delivery.ts";

const FAILURES: Failure[] = ["undelivered", "stale-connection", "closed", "moved", "other"];
const NEVER: NextStep[] = FAILURES.map(() => "give-up");

/** The step after each of `FAILURES`. */
const STEPS: Record<"unsafe" | "safe", Record<Delivery, NextStep[]>> = {
  unsafe: {
    unsent: ["fail-over", "reconnect", "give-up", "give-up", "give-up"],
    writing: ["fail-over", "give-up", "give-up", "give-up", "give-up"],
    written: ["fail-over", "give-up", "give-up", "give-up", "give-up"],
    streaming: NEVER,
    streamed: NEVER,
  },
  safe: {
    unsent: ["fail-over", "reconnect", "fail-over", "fail-over", "give-up"],
    writing: ["fail-over", "reconnect", "fail-over", "fail-over", "give-up"],
    written: ["fail-over", "reconnect", "fail-over", "fail-over", "give-up"],
    streaming: NEVER,
    streamed: NEVER,
  },
};

Deno.test("a request is sent again only if it cannot have had an effect", () => {
  for (const [kind, rows] of Object.entries(STEPS)) {
    for (const [delivery, steps] of Object.entries(rows) as [Delivery, NextStep[]][]) {
      const request = { delivery, isSafe: kind === "safe" };
      assert.deepEqual(
        FAILURES.map((failure) => afterFailure(failure, request)),
        steps,
        `${kind}, ${delivery}`,
      );
    }
  }
});
