import assert from "node:assert/strict";
import { fromJson, type JsonValue } from "@bufbuild/protobuf";
import { FakePortForwarding } from "../../agent/network/ports/testing.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import {
  type Application,
  ApplicationSchema,
  AppService,
  type RolloutEvent,
  type RolloutOutcome,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, isolate, startNodes, type TestNode } from "./nodes.ts";
import { isOfSlot } from "../../runtime/volumes/generated_names.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";
const STOP = "cluster.services.api.ClusterService/Stop";

/** Returns an application from its services in JSON. Each has an HTTP health check that the test engine answers. */
function application(
  name: string,
  services: Record<string, { image: string; [key: string]: unknown }>,
): Application {
  return fromJson(ApplicationSchema, {
    name,
    services: Object.entries(services).map(([service, { image, template = {}, ...rest }]) => ({
      name: service,
      template: { imageRef: image, memory: 64, health: { test: ["CMD", "true"] }, ...template as object },
      ...rest,
    })) as JsonValue,
  });
}

/** Reads a stream of events. Returns the actions by service, and the outcome. */
async function follow(events: AsyncIterable<RolloutEvent>) {
  const changes: string[] = [];
  const steps: string[] = [];
  const warnings: string[] = [], notes: string[] = [];
  let outcome: RolloutOutcome | undefined;
  for await (const { event } of events) {
    if (event.case === "plan") {
      notes.push(...event.value.notes);
      warnings.push(...event.value.warnings);
      changes.push(...event.value.changes.map(({ service, action }) => `${service} ${action}`));
    }
    if (event.case === "step") steps.push(`${event.value.service}.${event.value.slot} ${event.value.text}`);
    if (event.case === "outcome") outcome = event.value;
  }
  return { changes, steps, warnings, notes, problem: outcome?.problem, outcome };
}

Deno.test("an application is deployed, updated and removed through any node", async (t) => {
  const portsOfN3 = new FakePortForwarding();
  const parts = { networks: { ...fakeMachine().networks, ports: portsOfN3 } };
  await using cluster = await startNodes(["n1", "n2", "n3"], (name) => name === "n3" ? { parts } : {});
  const { nodes } = cluster;
  const [n1] = nodes;
  const [first, second, third] = nodes.map((node) => clientOf(node, AppService));
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const running = () => runningOn(nodes);
  const settled = (images: string[]) =>
    until(`${images} run`, async () => JSON.stringify(await running()) === JSON.stringify(images));

  await t.step("services start after those that they depend on", async () => {
    const shop = application("shop", {
      web: { image: "web:1", replicas: 2, dependsOn: [{ service: "db", condition: "healthy" }] },
      db: { image: "db:1" },
    });
    const { changes, steps, problem, outcome } = await follow(first.deploy({ application: shop }));
    assert.deepEqual([changes, problem], [["web create", "db create"], ""]);
    assert.match(steps[0], /^db\.1 /);
    assert.equal(outcome?.revision, 1n);
    assert.deepEqual(await running(), ["db:1", "web:1", "web:1"]);
    const again = await follow(second.deploy({ application: shop }));
    assert.deepEqual(
      [again.changes, again.problem, again.outcome?.revision],
      [["web keep", "db keep"], "", 1n],
    );
  });
  await t.step("a replica cannot be stopped by its id", async () => {
    const [{ id }] = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    await assert.rejects(n1.call(STOP, { id }), /it belongs to application "shop"/);
  });
  await t.step("the use of replicas is listed by their names", async () => {
    const { workloads } = await clientOf(n1, StatsService).read({});
    assert.deepEqual(workloads.map(({ name }) => name).sort(), ["shop/db.1", "shop/web.1", "shop/web.2"]);
  });

  await t.step("an update replaces only what has changed, and a failed one nothing", async () => {
    const updated = application("shop", {
      web: { image: "web:2", replicas: 2 },
      db: { image: "db:1", template: { mounts: [{ type: "volume", source: "shop_data", target: "/data" }] } },
    });
    const before = await running();
    const { changes, problem } = await follow(third.deploy({ application: updated }));
    assert.deepEqual([changes, problem], [["web update", "db update"], ""]);
    assert.deepEqual(before, ["db:1", "web:1", "web:1"]);
    await settled(["db:1", "web:2", "web:2"]);
    for (const { engine } of nodes) engine.images = new Set(["db:1", "web:1", "web:2"]);
    const broken = application("shop", { web: { image: "web:3" }, db: { image: "db:1" } });
    const failed = await follow(second.deploy({ application: broken }));
    assert.match(failed.problem!, /^replica 1 of "web": Cannot pull image "web:3": not found/);
    await settled(["db:1", "web:2", "web:2"]);
    const shop = async () => (await first.list({ application: "shop" })).applications[0];
    await until("the first node knows the result", async () => (await shop()).problem !== "");
    await until("the old revision counts as running", async () => (await shop()).status === "running");
    const { revision, revisions } = await shop();
    assert.equal(revision, 2n);
    assert.deepEqual(revisions.map((each) => each.status), ["failed", "serving", "replaced"]);
  });

  await t.step("replicas are scaled, restarted and rolled back", async () => {
    const scaled = await follow(first.scale({ application: "shop", replicas: { web: 1 } }));
    assert.deepEqual([scaled.changes, scaled.problem], [["web scale", "db keep"], ""]);
    await settled(["db:1", "web:2"]);
    const [{ changes }] = (await first.list({ application: "shop" })).applications[0].revisions;
    assert.deepEqual(changes.map(({ action }) => action), ["scale"], "the failed update does not count");
    const ids = async () =>
      (await first.list({})).applications[0].services.map(({ workloadIds }) => workloadIds[0]);
    const [web, db] = await ids();
    const restarted = await follow(second.restart({ application: "shop", service: "web" }));
    assert.deepEqual([restarted.changes, restarted.problem], [[], ""]);
    assert.match(restarted.steps.join(), /^web.1 restarting on n.,web.1 restarted on n.(,web[^,]*)*$/);
    assert.deepEqual(await ids(), [web, db]);
    // The tag has another version now, but a rollback runs the one that ran.
    for (const { engine } of nodes) engine.digests.set("web:1", `sha256:${"1".repeat(64)}`);
    const back = await follow(third.rollback({ application: "shop", revision: 1n }));
    const listed = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    const digests = listed.filter(({ image }) => image === "web:1").map(({ imageDigest }) => imageDigest);
    assert.deepEqual(new Set(digests), new Set([`sha256:${"0".repeat(64)}`]));
    assert.deepEqual([back.changes, back.problem], [["web update", "db update"], ""]);
    await settled(["db:1", "web:1", "web:1"]);
    await assert.rejects(
      follow(third.rollback({ application: "shop", revision: 99n })),
      /no revision 99, only 5, 4/,
    );
    await assert.rejects(
      follow(third.rollback({ application: "shop", revision: 1n })),
      /revision 5 is already running/,
    );
  });

  await t.step("an application with an unknown secret changes nothing", async () => {
    const template = { secretEnv: { KEY: "none" } };
    const shop = application("shop", { web: { image: "web:1", template } });
    await assert.rejects(
      follow(first.deploy({ application: shop })),
      /Cannot deploy "shop": service "web": there is no secret "none"/,
    );
  });

  await t.step("names, domains and volumes of an application belong to it alone", async () => {
    const other = (fields: Record<string, unknown>) =>
      application("blog", { web: { image: "web:1", template: fields } });
    const web = { image: "web:1", template: { ports: { 80: 80 }, domains: ["shop.example.org"] } };
    const shop = application("shop", { web, db: { image: "db:1" } });
    assert.deepEqual((await follow(first.deploy({ application: shop }))).problem, "");
    const deploy = (fields: Record<string, unknown>) =>
      follow(second.deploy({ application: other(fields), dryRun: true }));
    await assert.rejects(
      deploy({ ports: { 80: 80 }, domains: ["shop.example.org"] }),
      /Cannot deploy "blog": the domain "shop.example.org" belongs to application "shop"/,
    );
    await assert.rejects(
      deploy({ publish: [{ hostPort: 80, port: 80 }] }),
      /the host port "80" belongs to application "shop"/,
    );
    await deploy({
      ports: { 443: 80 },
      domains: ["blog.example.org", "www.blog.example.org", "*.blog.example.org"],
    });
    for (
      const [fields, reason] of [
        [{ domains: ["*.example.org"] }, /the domain "\*.example.org" belongs to application "shop"/],
        [{ domains: ["www.shop.example.org"] }, /belongs to application "shop" \(a domain includes its www/],
        [{ domains: ["example.com"] }, /belongs to the cluster/],
        [{ domains: ["*.example.com"] }, /belongs to the cluster/],
        [{ domains: ["bank.example.com"] }, /belongs to the cluster/],
        [{ ports: { 443: 80 }, ownPorts: [443] }, /belongs to application "shop" \(80 and 443 count as one/],
      ] as const
    ) {
      await assert.rejects(deploy(fields), reason);
      await assert.rejects(n1.call(SPAWN, { imageRef: "web:1", dryRun: true, ...fields }), reason);
    }
    for (const name of ["web-shop", "shop-web"]) {
      await n1.call(SPAWN, { imageRef: "web:1", name, dryRun: true });
    }
    await deploy({ imageRef: "hypercore.internal/blog/web" });
    await assert.rejects(
      deploy({ imageRef: "hypercore.internal/shop/web" }),
      /the image of service "web" belongs to application "shop"/,
    );
    await assert.rejects(
      n1.call(SPAWN, { imageRef: "web:1", name: "shop" }),
      /the name "shop" belongs to application "shop"/,
    );
    await assert.rejects(
      n1.call(SPAWN, { imageRef: "web:1", name: "shop--web" }),
      /-- is reserved for the host names of services/,
    );
  });

  await t.step(
    "a slot keeps the volumes that its images declare, and services share others on one node",
    async () => {
      for (const { engine } of nodes) {
        for (const image of ["pg:1", "pg:2"]) {
          engine.images!.add(image);
          engine.declared.set(image, ["/data"]);
        }
      }
      const template = { mounts: [{ type: "volume", source: "shop_files", target: "/files" }] };
      const shop = (image: string) =>
        application("shop", {
          web: { image: "web:1", template },
          worker: { image: "web:2", template },
          db: { image },
        });
      /** Returns the names of the nodes that run the images, and those that have the volumes. */
      const places = async () => {
        const { volumes = [] } = await n1.call("hypercore.v1.VolumeService/List", {});
        const having = (volumes as { name: string; node: string }[]).map(({ name, node }) => [name, node]);
        const listed = await Promise.all(nodes.map(async ({ name, engine }) => {
          return (await engine.list()).map(({ image }) => [image, name]);
        }));
        return Object.fromEntries([...having, ...listed.flat()]) as Record<string, string>;
      };
      assert.equal((await follow(first.deploy({ application: shop("pg:1") }))).problem, "");
      await settled(["pg:1", "web:1", "web:2"]);
      const before = await places();
      const [data, ...others] = Object.keys(before).filter((name) => isOfSlot(name));
      assert.deepEqual(others, []);
      assert.equal(before["pg:1"], before[data]);
      assert.deepEqual([before["web:1"], before["web:2"]], [before.shop_files, before.shop_files]);
      await assert.rejects(
        n1.call(SPAWN, { imageRef: "web:1", ...template }),
        /the volume "shop_files" belongs to application "shop"/,
      );

      assert.equal((await follow(second.deploy({ application: shop("pg:2") }))).problem, "");
      await settled(["pg:2", "web:1", "web:2"]);
      const { "pg:1": _old, ...same } = before;
      assert.deepEqual(await places(), { ...same, "pg:2": before[data] });

      const db = nodes.find(({ name }) => name === before[data])!.engine;
      const pid = async () => (await db.list()).find(({ image }) => image === "pg:2")?.pid;
      const was = await pid();
      const { problem } = await follow(third.deploy({ application: shop("pg:3") }));
      assert.match(problem!, /^replica 1 of "db": .*Cannot pull image "pg:3": not found/);
      assert.equal(await pid(), was, "it ran on");
    },
  );

  await t.step("a removal stops all replicas", async () => {
    const { changes, problem } = await follow(third.remove({ application: "shop", removeVolumes: true }));
    assert.deepEqual([changes, problem], [["web remove", "worker remove", "db remove"], ""]);
    assert.deepEqual(await running(), []);
    const { volumes = [] } = await n1.call("hypercore.v1.VolumeService/List", {});
    // No service has used this one since the rollback.
    assert.deepEqual((volumes as { name: string }[]).map(({ name }) => name), ["shop_data"]);
    await assert.rejects(follow(first.restart({ application: "shop" })), /no application has this name/);
  });

  const blog = (services: Parameters<typeof application>[1], dryRun = false) =>
    follow(first.deploy({ application: application("blog", services), dryRun }));

  await t.step("replicas that a dry run accepts fit together, and others are refused", async () => {
    const { memoryBytes } = n1.running.cluster.core.nodes()[0].header!.capacity!;
    const taking = (share: number, replicas: number) => {
      const template = { milliCpus: 100, memory: Math.floor(Number(memoryBytes >> 20n) * share) };
      return { image: "web:1", replicas, template };
    };
    for (const dryRun of [true, false]) {
      await assert.rejects(
        blog({ a: taking(0.6, 2), b: taking(0.6, 2) }, dryRun),
        /"a", "b" need .* do not fit/,
      );
      const web = { image: "web:1", template: { constraints: ["disk=ssd"] } };
      await assert.rejects(
        blog({ web }, dryRun),
        /service "web": .*n1, n2, n3: constraint "disk=ssd" is not met/,
      );
    }
    await assert.rejects(first.list({ application: "blog" }), /no application has this name/);
    // Spread over all nodes, the small ones would leave no room.
    const large = { ...taking(0.9, 2), dependsOn: [{ service: "small", condition: "started" }] };
    const small = { ...taking(0.3, 3), image: "hypercore.internal/blog/small" };
    for (const { engine } of nodes) engine.images!.add(small.image);
    assert.equal((await blog({ small, large })).problem, "");
    assert.deepEqual((await blog({ small, large }, true)).warnings, []);
    assert.match(
      (await blog({ small: { ...small, replicas: 1 }, large }, true)).warnings.join(),
      /if the build changes .* "small"/,
    );
    await assert.rejects(
      blog({ small, large: { ...large, image: "web:2", replicas: 1, startFirst: true } }, true),
      /do not fit.*stop-first/,
    );
    const rolled = await blog({ small, large: { ...large, image: "web:2" } }, true);
    assert.match(rolled.notes.join(), /^large is updated one replica at a time.*each stops before/);
    const paced = await blog({ small, large: { ...large, updateParallelism: 1 } });
    assert.deepEqual([paced.changes, paced.steps], [["small keep", "large configure"], []]);
    assert.equal((await blog({ small, large: { ...large, image: "web:2", stopFirst: true } })).problem, "");
    await follow(first.remove({ application: "blog" }));
  });

  await t.step("limits are not reserved, but updates and check count the memory in use", async () => {
    const { sizeBytes } = n1.engine.memory;
    const template = { exceedsDefaults: true, memory: 2 * sizeBytes / 2 ** 20 };
    const web = { image: "web:1", template, startFirst: true };
    const check = async () => JSON.stringify(await n1.call("hypercore.v1.LossService/Check", {}));
    assert.equal((await blog({ web })).problem, "");
    assert.doesNotMatch(await check(), /MiB of free memory/);
    const [{ nodeName, workload }] = n1.running.cluster.core.replicas("blog");
    for (const { name, engine } of nodes) {
      engine.memory.used.set(name === nodeName ? workload.id : "other", 0.75 * sizeBytes);
    }
    await until(
      "no survivor has room",
      async () => /no other node has 18432 MiB of free memory/.test(await check()),
    );
    await assert.rejects(blog({ web: { ...web, image: "web:2" } }, true), /18432 MiB.*stop-first/);
    await blog({ web: { ...web, image: "web:2", stopFirst: true } }, true);
    for (const { engine } of nodes) engine.memory.used.clear();
    await follow(first.remove({ application: "blog" }));
  });

  await t.step("a failed update keeps a new replica with data, until its rollback", async () => {
    const mounts = [{ type: "volume", source: "blog_pages", target: "/data" }];
    const dependsOn = [{ service: "store", condition: "healthy" }];
    const version = (store: string, web: string) => ({
      store: { image: store, template: { mounts } },
      web: { image: web, dependsOn },
    });
    const state = async () => (await first.list({ application: "blog" })).applications[0];
    const images = async () => (await state()).services.map(({ image }) => image);
    for (const { engine } of nodes) engine.images!.add("db:2");
    assert.match((await blog(version("db:1", "web:missing"))).problem!, /left running/);
    const retried = await blog(version("db:1", "web:1"));
    assert.deepEqual([retried.problem, retried.changes.toSorted()], ["", ["store keep", "web create"]]);
    const { problem } = await blog(version("db:2", "web:missing"));
    assert.match(
      problem!,
      /The new version of "store" is left running.*The update of "web" is rolled back.*"hypercore rollback blog 2 --yes".*has no backup/,
    );
    assert.deepEqual((await state()).revisions.map(({ status }) => status), [
      "partly serving",
      "replaced",
      "failed",
    ]);
    assert.equal((await follow(second.scale({ application: "blog", replicas: { web: 2 } }))).problem, "");
    assert.deepEqual(await images(), ["db:2", "web:1"]);
    assert.equal(
      (await follow(first.rollback({ application: "blog", revision: 2n, acceptsLaterData: true }))).problem,
      "",
    );
    assert.deepEqual(await images(), ["db:1", "web:1"]);
    await follow(first.remove({ application: "blog" }));
  });

  const publish = [{ hostPort: 6379, port: 6379 }];
  const db = {
    image: "db:1",
    template: { publish, health: { test: ["CMD", "true"], intervalMs: 1_000, retries: 1 } },
  };

  await t.step("a dry run and a check name the node on which a program has a port", async () => {
    portsOfN3.sockets = [{ protocol: "tcp", port: 6379, program: "redis" }];
    const pinned = { ...db, template: { publish, constraints: ["node.name=n3"] } };
    await assert.rejects(blog({ db: pinned }, true), /n3: Cannot publish host port "6379\/tcp".*redis/);
    assert.match((await blog({ db }, true)).warnings.join(), /^n3: clients will not reach "db" there.*redis/);
    assert.deepEqual((await blog({ db })).outcome!.urls, [
      `${n1.running.cluster.membership.self.address.host}:6379`,
    ]);
    await until("the check reports it", async () => {
      const { findings } = await clientOf(n1, LossService).check({});
      return findings.some(({ subject, text }) => subject === "n3" && /host port 6379.*redis/.test(text));
    });
  });

  await t.step("a deploy that changes nothing fails while a service is unhealthy", async () => {
    for (const { engine } of nodes) engine.onExec = withoutShell(() => ({ output: "", exitCode: 1 }));
    await until(
      "it is unhealthy",
      async () => (await first.list({ application: "blog" })).applications[0].status === "unhealthy",
    );
    assert.match(
      (await blog({ db })).problem!,
      /nothing to change, but "db" gets requests although it is unhealthy/,
    );
  });

  await t.step("a service whose check has never passed is deployed and moved", async () => {
    const { health } = db.template;
    const mounts = [{ type: "volume", source: "blog_files", target: "/files" }];
    const added = {
      web: { image: "web:1", template: { health } },
      files: { image: "web:1", template: { health, mounts } },
    };
    const { problem, steps, outcome } = await blog({ db, ...added });
    assert.equal(problem, "");
    assert.match(
      outcome!.warnings.join(),
      /"db" gets requests although.*"web" serves although its health check has never passed/,
    );
    // The test engine mounts nothing.
    const { dataDir } = nodes.find(({ name }) => steps.includes(`files.1 unhealthy on ${name}`))!;
    await Deno.mkdir(`${dataDir}/volumes/blog_files/data`, { recursive: true });
    for (const id of ["blog/web", "blog/files"]) {
      const moved = await Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id }));
      assert.deepEqual(moved.filter(({ step }) => step === "failed"), []);
    }
  });
});

Deno.test("of two revisions deployed on both sides of a partition, one runs everywhere", async () => {
  const key = new Uint8Array(32).fill(1);
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true, cluster: { key } }));
  const { nodes } = cluster;
  const [n1, n2, n3] = nodes;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const deploy = (node: TestNode, image: string) =>
    follow(
      clientOf(node, AppService).deploy({
        application: application("shop", { web: { image, replicas: 2 } }),
      }),
    );
  const alive = ({ running }: TestNode) =>
    running.cluster.core.nodes().filter(({ life }) => life === "live").length;
  assert.equal((await deploy(n1, "web:1")).problem, "");
  const notes: string[] = [];
  for (const { running } of nodes) {
    const { events } = running.cluster;
    events.emit = (_node, event) => void (event?.case === "note" && notes.push(event.value!));
  }
  await until("all have the same records", () => {
    return new Set(nodes.map(({ running }) => running.records.table.digest)).size === 1;
  });
  const heal = isolate(n3, [n1, n2]);
  await until("they miss each other", () => nodes.map(alive).join() === "2,2,1");
  const both = [await deploy(n1, "web:2"), await deploy(n3, "web:3")];
  assert.deepEqual(both.map(({ problem, outcome }) => [problem, outcome!.revision]), [["", 2n], ["", 2n]]);
  heal();
  await until("they find each other", () => nodes.map(alive).join() === "3,3,3");
  await until("one revision runs everywhere", async () => {
    const images = await runningOn(nodes);
    return images.length === 2 && new Set(images).size === 1;
  });
  await until(
    "the lost revision is reported",
    () => /revision 2 of application "shop" by node "n[13]" was lost/.test(notes.join("\n")),
  );
  for (const node of nodes) {
    await until(`${node.name} has the history`, async () => {
      const [{ revisions }] = (await clientOf(node, AppService).list({ application: "shop" })).applications;
      return revisions.map(({ status }) => status).sort().join() === "lost,replaced,serving";
    });
  }
});

/** Returns the images of the running containers on all nodes. */
async function runningOn(nodes: readonly TestNode[]): Promise<string[]> {
  const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
  return all.filter(({ status }) => status === "running").map(({ image }) => image).sort();
}

Deno.test("a service that stops first runs on while one of its nodes cannot start containers", async () => {
  let onPull = (_node: string, _check: { failure?: string }) => Promise.resolve();
  await using cluster = await startNodes(["n1", "n2"], (name) => {
    const { images, runtimeCheck } = fakeMachine();
    const ensure = () => onPull(name, runtimeCheck);
    return { isEnrolled: true, parts: { runtimeCheck, images: { ...images, ensure } } };
  });
  const { nodes } = cluster;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    // Each replica has a volume, which keeps it on its node.
    for (const image of ["web:1", "web:2"]) engine.declared.set(image, ["/data"]);
  }
  const deploy = async (image: string) => {
    const shop = application("shop", { web: { image, replicas: 2, stopFirst: true } });
    assert.equal((await follow(clientOf(nodes[0], AppService).deploy({ application: shop }))).problem, "");
    return await Promise.all(
      nodes.map(async ({ engine }) => (await engine.list()).map(({ id }) => id).sort()),
    );
  };
  const before = await deploy("web:1");
  // One of the nodes is the controller, and the other is asked by it.
  for (const [broken, old, next] of [["n1", "web:1", "web:2"], ["n2", "web:2", "web:1"]]) {
    /** Images of the running containers at each attempt. */
    const running: string[][] = [];
    onPull = async (node, check) => {
      if (node !== broken) return;
      running.push(await runningOn(nodes));
      check.failure = running.length === 1 ? "runc is missing" : undefined;
    };
    const after = await deploy(next);
    assert.deepEqual(running, [[old, old], [old, old]]);
    assert.deepEqual(await runningOn(nodes), [next, next]);
    assert.deepEqual(after.map((ids) => ids.length), before.map((ids) => ids.length));
  }
});

Deno.test("restart runs a completed job again, and ends at a replica that does not return", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes, { engine } = node, apps = clientOf(node, AppService);
  engine.onExec = withoutShell();
  const health = { test: ["CMD", "true"], retries: 1, intervalMs: 1_000 };
  const dependsOn = [{ service: "job", condition: "completed", restart: true }];
  const shop = application("shop", {
    job: { image: "job:1", template: { restart: "on-failure" } },
    web: { image: "web:1", replicas: 2, dependsOn, template: { health } },
  });
  const running = (service: string) =>
    node.running.cluster.core.replicas("shop").map(({ workload }) => workload)
      .filter(({ status, sourceRequest }) =>
        status === "running" && sourceRequest!.replica!.service === service
      )
      .sort((a, b) => a.sourceRequest!.replica!.slot - b.sourceRequest!.replica!.slot);
  const job = () => until("the job runs", () => running("job").at(0)?.id);
  const deployed = follow(apps.deploy({ application: shop })), firstJob = await job();
  await assert.rejects(follow(apps.restart({ application: "shop" })), /it is rolling out/);
  engine.exit(firstJob, 0);
  assert.equal((await deployed).problem, "");
  const [first, second] = running("web").map(({ id }) => id);

  engine.onExec = withoutShell((id) => ({ output: "", exitCode: Number(id === first) }));
  const restarted = follow(apps.restart({ application: "shop", service: "job" }));
  engine.exit(await job(), 0);
  assert.match((await restarted).problem!, /^shop\/web.1: it is unhealthy/);
  assert.deepEqual(running("web").map(({ id, restarts }) => [id, restarts]), [[first, 1], [second, 0]]);
});

Deno.test("a replica stays listed as stopping when its node publishes the tombstone", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { core, driver } = node.running.cluster;
  const apps = clientOf(node, AppService);
  node.engine.onExec = withoutShell();
  await follow(apps.deploy({ application: application("shop", { web: { image: "web:1" } }) }));

  // Other nodes can keep this version of the node's state for a while, because broadcasts are rate-limited.
  const statuses: string[] = [];
  const publishTombstone = driver.tombstone.bind(driver);
  driver.tombstone = (stopped) => {
    publishTombstone(stopped);
    statuses.push(...core.replicas("shop").map(({ workload }) => workload.status));
  };
  await follow(apps.remove({ application: "shop" }));
  assert.deepEqual(statuses, ["stopping"]);
});
