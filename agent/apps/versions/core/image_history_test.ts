import assert from "node:assert/strict";
import {
  afterRestore,
  type DataUse,
  laterRun,
  MAX_RUNS,
  MAX_RUNS_PER_SERVICE,
  type Run,
  withUses,
} from "./image_history.ts";

/** Parses `SERVICE=IMAGE@PLACE,PLACE`. The service defaults to "db", and the place to "/data". */
function use(text: string): DataUse {
  const [, service = "db", imageRef, places = "/data"] = /^(?:(\w+)=)?(\w+)(?:@(.*))?$/.exec(text)!;
  return { service, imageRef, digest: "", places: places.split(",") };
}

/** Returns the history of these steps, each of which lists the images in use. */
function historyOf(steps: readonly string[], before: readonly Run[] = []): readonly Run[] {
  return steps.reduce((history, step) => withUses(history, step.split(" ").map(use)), before);
}

Deno.test("an image is earlier if a later one has started on its data since it ran there", () => {
  const cases: [steps: string[], next: string, later?: string][] = [
    [["v1", "v2"], "v1", "v2"],
    [["v1", "v2"], "v2"],
    [["v1", "v2"], "v3"],
    [["v1", "v2", "v1"], "v1"],
    [["v1", "v2", "v1"], "v2"],
    [["v1", "v2", "v1", "v2"], "v1", "v2"],
    [["v1", "v2", "v3", "v1"], "v2", "v3"],
    [["v1", "v2@/new"], "v1"],
    [["v1", "v2@/new"], "v1@/new", "v2"],
    [["v1", "v2@/data/sub"], "v1", "v2"],
    [["v1", "store=v2"], "v1", "v2"],
    [["v1", "v2"], "store=v1", "v2"],
    [["v1 cron=c1", "v1 cron=c2"], "v1"],
    [["v1 cron=v1", "v2 cron=v1"], "v1", "v2"],
    [["web=w1@/pages v1"], "web=w1@/pages,/data"],
  ];
  for (const [steps, next, later] of cases) {
    assert.equal(laterRun(historyOf(steps), use(next))?.imageRef, later, `${steps.join("; ")}; ${next}`);
  }
});

Deno.test("a restore undoes what later images did to the restored data", () => {
  const later = (steps: string[], next: string) => {
    const recorded = [use("v2"), use("cron=c2")];
    return laterRun(afterRestore(historyOf(steps), { recorded, restored: ["/data"] }), use(next))?.imageRef;
  };
  assert.equal(later(["v1", "v2", "v3"], "v2"), undefined);
  assert.equal(later(["v1", "v2", "v3"], "v1"), "v2");
  assert.equal(later(["v2 cron=c1", "v2 cron=c2", "v3 cron=c2"], "v2"), undefined);
  assert.equal(later(["v2@/data,/uploads", "v3@/data,/uploads"], "v2@/data,/uploads"), "v3");
});

Deno.test("the history agrees with a full log, for every short series of deployments", () => {
  const images = ["v1", "v2", "v3"];
  const visit = (log: readonly string[], history: readonly Run[]) => {
    for (const image of images) {
      const since = log.includes(image) ? log.slice(log.lastIndexOf(image)) : [];
      const isEarlier = since.some((each) => log.indexOf(each) > log.indexOf(image));
      assert.equal(laterRun(history, use(image)) !== undefined, isEarlier, `${log}; ${image}`);
      if (log.length < 6) visit([...log, image], withUses(history, [use(image)]));
    }
  };
  visit([], []);
});

Deno.test("rule 8: a history keeps the latest images", () => {
  const steps = Array.from({ length: 2 * MAX_RUNS_PER_SERVICE }, (_, i) => `v${i} cron=c1`);
  const history = historyOf(steps);
  assert.equal(history.length, MAX_RUNS_PER_SERVICE + 1);
  assert.ok(laterRun(history, use(`v${MAX_RUNS_PER_SERVICE}`)));
  assert.equal(historyOf(Array.from({ length: MAX_RUNS + 1 }, (_, i) => `s${i}=v1`)).length, MAX_RUNS);
});
