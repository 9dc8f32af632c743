import assert from "node:assert/strict";
import { AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "./nodes.ts";

Deno.test("a moved tag reaches a service only when it is asked for", async (t) => {
  let latest: number | undefined = 0, questions = 0;
  const resolve = () => {
    questions++;
    if (latest === undefined) return Promise.reject(new RuntimeError("unavailable", "no answer"));
    return Promise.resolve(`sha256:${String(latest).repeat(64)}`);
  };
  await using cluster = await startNodes(
    ["n1", "n2"],
    () => ({ parts: { images: { ...fakeMachine().images, resolve } } }),
  );
  const { nodes } = cluster, application = "shop", imageRef = "web:latest";
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const [apps, other] = nodes.map((node) => clientOf(node, AppService));
  const web = async () => (await apps.list({ application })).applications[0].services[0];
  const deploy = ({ env = [] as string[], service = {}, request = {} } = {}) => {
    const template = { imageRef, env, memory: 64, health: { test: ["CMD", "true"] } };
    return apps.deploy({
      application: { name: application, services: [{ name: "web", template, startFirst: true, ...service }] },
      ...request,
    });
  };
  /** Returns the version that runs after a change, and its warnings. */
  const after = async (events: AsyncIterable<RolloutEvent>) => {
    const warnings = (await Array.fromAsync(events)).flatMap(({ event }) =>
      event.case === "plan" ? event.value.warnings : []
    );
    const { workloadIds } = await web();
    const containers = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    return [containers.find(({ id }) => id === workloadIds[0])!.imageDigest.at(-1), ...warnings].join(" ");
  };

  await t.step("never refuses a missing image, and an edit keeps the version", async () => {
    await assert.rejects(after(deploy({ service: { pullPolicy: "never" } })), /never pulls its image/);
    assert.equal(await after(deploy()), "0");
    latest = 1;
    assert.equal(await after(deploy({ env: ["A=1"] })), "0");
    assert.equal(questions, 0);
  });
  await t.step("one node looks for a newer image, which only a pull takes", async () => {
    await untilRecordsAgree(nodes);
    for (const { running } of nodes) await running.imageUpdates.check(new AbortController().signal);
    await until("it is shown", async () => (await web()).newerImage.endsWith("1"));
    assert.equal(questions, 1);
    assert.equal(await after(apps.restart({ application })), "0");
    assert.equal(await after(deploy({ env: ["A=1"], request: { recreated: ["web"] } })), "0");
    assert.equal(await after(deploy({ request: { pullPolicy: "always" } })), "1");
    assert.equal((await web()).newerImage, "");
  });
  await t.step("a pull takes effect with the next deploy, and a rollback lasts", async () => {
    latest = 2;
    assert.equal((await other.pull({ application, imageRef })).status, "pulled");
    assert.equal(await after(deploy()), "2");
    assert.equal(await after(apps.rollback({ application })), "1");
    assert.equal(await after(deploy()), "1");
  });
  await t.step("an update starts services whose images could not be pulled", async () => {
    for (const { engine } of nodes) engine.images = new Set([imageRef]);
    const template = { imageRef: "gone:1", memory: 64, health: { test: ["CMD", "true"] } };
    const services = ["a", "b"].map((name) => ({ name, template }));
    const problem = async (events: AsyncIterable<RolloutEvent>) => {
      const { event } = (await Array.fromAsync(events)).at(-1)!;
      assert(event.case === "outcome");
      return event.value.problem;
    };
    assert.match(await problem(apps.deploy({ application: { name: "blog", services } })), /gone:1/);
    assert.match(await problem(apps.update({ id: "blog/a", imageRef })), /gone:1/);
    assert.equal(await problem(apps.update({ id: "blog/b", imageRef })), "");
    await assert.rejects(problem(apps.update({ id: "blog/c", imageRef })), /Cannot find workload/);
    await Array.fromAsync(apps.remove({ application: "blog" }));
    for (const { engine } of nodes) engine.images = undefined;
  });
  await t.step("the pull policy decides whether a deploy asks", async () => {
    latest = 3;
    assert.equal(
      await after(deploy({ service: { pullPolicy: "refresh", pullRefreshSeconds: 86_400 } })),
      "1",
    );
    assert.equal(await after(deploy({ service: { pullPolicy: "refresh" } })), "3");
    latest = 4;
    assert.equal(await after(deploy({ request: { pullPolicy: "always", dryRun: true } })), "3");
    assert.equal(
      await after(deploy({ service: { pullPolicy: "always" }, request: { pullPolicy: "never" } })),
      "3",
    );
    assert.equal(await after(deploy({ service: { pullPolicy: "always" } })), "4");
  });
  await t.step("the version outlasts a failed registry and a removal", async () => {
    latest = undefined;
    const failure = /web:latest could not be pulled \(no answer\)/;
    await assert.rejects(after(deploy({ request: { pullPolicy: "always" } })), failure);
    await assert.rejects(after(apps.update({ id: "shop/web", imageRef })), failure);
    const offline = { service: { pullPolicy: "always" }, request: { pullPolicy: "missing" } };
    assert.equal(await after(deploy(offline)), "4");
    await assert.rejects(apps.pull({ application, imageRef }), /no answer/);
    await Array.fromAsync(apps.remove({ application }));
    assert.equal(await after(deploy()), "4");
  });
  await t.step("a rollback outlasts a removal", async () => {
    latest = 5;
    assert.equal(await after(deploy({ request: { pullPolicy: "always" } })), "5");
    assert.equal(await after(apps.rollback({ application })), "4");
    await Array.fromAsync(apps.remove({ application }));
    assert.equal(await after(deploy()), "4");
  });
  await t.step("a deferred pull, as of down --rmi all, makes only the next deploy ask", async () => {
    await apps.pull({ application, imageRef, deferred: true });
    assert.equal(await after(deploy()), "5");
    latest = 6;
    assert.equal(await after(deploy()), "5");
  });
});
