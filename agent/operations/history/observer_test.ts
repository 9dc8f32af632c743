import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { TAG } from "../../cluster/state/core/tags.ts";
import { replica } from "./core/testing.ts";
import { Observer, type ObserverOptions } from "./observer.ts";

Deno.test("a stopped agent is bypassed only with a part in the way in, a tunnel, and a workload that cannot sleep", () => {
  const isBypassed = (
    { life = "left" as "left" | "failed", entry = "{}", hasBypasses = true, sleepAfterMs = 0 },
  ) => {
    const workload = replica({ request: { replica: undefined, sleepAfterMs } }).instance!.state;
    const reads = {
      instances: () => [{ nodeId: "1", nodeName: "n1", isLive: false, workload }],
      presence: () => ({ life, lastAliveMs: 1 }),
      tag: (_nodeId: string, name: string) => name === TAG.entry ? entry : undefined,
    };
    const observer = new Observer(
      fake<ObserverOptions>({ core: { reads }, apps: { record: () => undefined }, hasBypasses }),
    );
    return observer.observe("w1", 2).services[0].replicas[0].instance?.absence?.isBypassed;
  };
  assert.deepEqual(
    ([{}, { life: "failed" }, { entry: "" }, { hasBypasses: false }, { sleepAfterMs: 1_000 }] as const).map(
      isBypassed,
    ),
    [true, false, false, false, false],
  );
});
