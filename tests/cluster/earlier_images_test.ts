import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";

const application = "shop";

function shop(imageRef: string, env: string[] = []) {
  const mounts = [{ type: "volume" as const, source: "shop_db", target: "/data" }];
  const template = {
    imageRef,
    env,
    mounts,
    memory: 64,
    restart: "always",
    health: { test: ["CMD", "true"] },
  };
  return {
    name: application,
    services: [{ name: "db", template: { ...template, constraints: ["node.name=n1"] } }],
  };
}

Deno.test("an earlier image starts on the data of a later one only with consent", async (t) => {
  const digestOf = (image: string) => `sha256:${image.at(-1)!.repeat(64)}`;
  const images = { ...NO_IMAGES, resolve: (image: string) => Promise.resolve(digestOf(image)) };
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { images } }));
  const { nodes, nodes: [node] } = cluster;
  const { engine } = node;
  for (const image of ["db:1", "db:2", "db:3"]) engine.digests.set(image, digestOf(image));
  const apps = clientOf(node, AppService);
  const replicas = () => node.running.cluster.core.replicas(application).map(({ workload }) => workload);
  const states = () =>
    replicas().map(({ sourceRequest, status }) => `${sourceRequest!.imageRef} ${status}`).join();
  const passCheck = withoutShell();
  // The image "db:2" exits at its first health check, unless it has a variable.
  engine.onExec = (id, options) => {
    const request = replicas().find((each) => each.id === id)?.sourceRequest;
    if (request?.imageRef !== "db:2" || request.env.length > 0) return passCheck(id, options);
    engine.exit(id, 1);
    return { output: "", exitCode: 1 };
  };
  const run = async (line: string, expectedCode: number, answer?: string) => {
    const stdin = ReadableStream.from([new TextEncoder().encode(`${answer}\n`)]);
    const args = [...line.split(" "), "--api", `127.0.0.1:${node.running.apiAddress.port}`];
    const { code, out, err } = await runCli(args, answer === undefined ? {} : { terminal: true, stdin });
    assert.equal(code, expectedCode, out + err);
    await untilRecordsAgree(nodes);
    return out + err;
  };
  /** Returns the problem of the rollout. */
  const deploy = async (request: Parameters<typeof apps.deploy>[0]) => {
    const { event } = (await Array.fromAsync(apps.deploy(request))).at(-1)!;
    return event.case === "outcome" ? event.value.problem : undefined;
  };
  const REFUSED = /"db" would go back to db:1 on data that db:\d may have changed/;

  assert.equal(await deploy({ application: shop("db:1") }), "");
  await Deno.mkdir(`${node.dataDir}/volumes/shop_db/data`, { recursive: true });
  await untilRecordsAgree(nodes);
  await run("backup shop", 0);
  let restore = "";

  await t.step("a failed update that has not touched the data goes back, and is not recorded", async () => {
    engine.footprints.set("db:2", { areFilesUnchanged: true });
    // The other node controls this rollout, so it has to ask for the footprint.
    const messages = await Array.fromAsync(
      clientOf(nodes[1], AppService).deploy({ application: shop("db:2") }),
    );
    const { event } = messages.at(-1)!;
    assert.match(
      event.case === "outcome" ? event.value.problem : "",
      /^replica 1 of "db": .*did not touch the data, so (revision 1 serves again|the application goes back to revision 1)$/,
    );
    await until("the old version runs", () => states() === "db:1 running");
    await untilRecordsAgree(nodes);
    engine.footprints.set("db:1", { areFilesUnchanged: true });
    assert.equal(await deploy({ application: shop("db:1", ["A=1"]) }), "");
    await untilRecordsAgree(nodes);
    const [{ id }] = await engine.list();
    assert.deepEqual(
      await engine.footprint(id),
      { areFilesUnchanged: false },
      "the watch ends with the rollout",
    );
    engine.footprints.clear();
  });

  await t.step("a failed update leaves the service stopped, and names both ways back", async () => {
    const deployed = deploy({ application: shop("db:2") });
    await until("the state shows the new image, and no serving revision", async () => {
      const [{ services, revisions }] = (await apps.list({ application })).applications;
      return services[0].image === "db:2" && revisions[1].status === "being replaced";
    });
    const problem = (await deployed)!;
    assert.match(problem, /The new version of "db" is left stopped.*"hypercore rollback shop 3 --yes"/);
    [, restore] = /"hypercore (backup restore shop --at \S+)"/.exec(problem)!;
    assert.equal(states(), "db:2 stopped");
    const details = await run("apps shop", 0);
    assert.match(details, /shop\/db is stopped because its update failed/);
    assert.equal(details.match(/The old version was not restarted/g)!.length, 1, details);
    assert.doesNotMatch(details, /is rolled back/);
  });

  await t.step("every command that returns to the earlier image needs consent", async () => {
    assert.match(await run("rollback shop", 2), REFUSED);
    assert.match(await run("rollback shop", 1, "n"), REFUSED);
    assert.match(await run("rollback shop", 2), /accept the present data with --yes/);
    assert.match(await run("update shop/db --image db:1", 2), REFUSED);
    assert.match(
      await run("update shop/db --image db:1 --yes", 2),
      /with --grant earlier-image.*; --yes is not enough/,
    );
    await assert.rejects(deploy({ application: shop("db:1") }), REFUSED);
    await assert.rejects(apps.run({ application: shop("db:1") }), REFUSED);
    const [{ event }] = await Array.fromAsync(apps.deploy({ application: shop("db:1"), dryRun: true }));
    assert.match(event.case === "plan" ? event.value.warnings.join() : "", REFUSED);
    assert.equal(states(), "db:2 stopped");
  });

  await t.step("the restore of the matching data needs no consent afterwards", async () => {
    await run(`${restore} --yes`, 0);
    await run("rollback shop 3", 0);
    assert.match(await run("apps shop", 0), /rollback to 3 +serving +update db$/m);
    assert.equal(states(), "db:1 running");
  });

  await t.step("an answer, the flags and the field of the API give consent", async () => {
    const waysBack = [
      () => run("rollback shop", 0, "y"),
      async () => assert.match(await run("rollback shop --yes", 0), /warning: "db" goes back to db:1/),
      () => run("update shop/db --image db:1 --grant earlier-image", 0),
      () => deploy({ application: shop("db:1"), acceptsLaterData: true }),
    ];
    for (const goBack of waysBack) {
      assert.equal(await deploy({ application: shop("db:2", ["KEY=1"]) }), "");
      await run("rollback shop", 2);
      await goBack();
      assert.equal(states(), "db:1 running");
    }
    assert.equal(await deploy({ application: shop("db:1", ["A=1"]) }), "");
  });

  await t.step("an image counts as started if the spawn fails after the program's start", async () => {
    const { create } = engine;
    engine.create = async (spec, options) => {
      const container = await create.call(engine, spec, options);
      engine.create = create;
      engine.failNext("setLabels", new RuntimeError("invalid", "the labels are too long"));
      return container;
    };
    const problem = await deploy({ application: shop("db:3") });
    assert.match(problem!, /the labels are too long. The new version of "db" is left stopped/);
    assert.match(await run("rollback shop", 2), REFUSED);
  });

  await t.step("the rule outlasts a removal, but not the data", async () => {
    assert.equal(await deploy({ application: shop("db:3") }), "");
    await run("remove shop", 0);
    await assert.rejects(deploy({ application: shop("db:1") }), REFUSED);
    assert.equal(await deploy({ application: shop("db:3") }), "");
    await run("remove shop --volumes", 0);
    assert.equal(await deploy({ application: shop("db:1") }), "");
  });
});
