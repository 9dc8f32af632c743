import assert from "node:assert/strict";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { OffsiteService } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { SecretService } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { until } from "../../support/until.ts";
import { OffsiteRecords } from "../../../agent/operations/offsite/offsite_records.ts";
import { WARNING_HEADER } from "../../../agent/rpc/warning_header.ts";
import { clientOf, isolate, newJoinToken, startNodes, type TestNode } from "../../cluster/nodes.ts";

const KEY = new Uint8Array(32).fill(1);
const ENROLLED = { isEnrolled: true, cluster: { key: KEY } };
const BACKUP = { everySeconds: 3600, stores: 2 };

function mountsOf(volume: string) {
  return [{ type: "volume" as const, source: volume, target: "/data" }];
}

function spawn(via: TestNode, name: string, fields: Record<string, unknown> = {}) {
  return via.call("cluster.services.api.ClusterService/Spawn", {
    imageRef: "db:1",
    memory: 64,
    name,
    ...fields,
  });
}

/** Runs `work` while only `home` takes workloads. */
async function placeOn(
  home: TestNode,
  nodes: readonly TestNode[],
  work: () => Promise<unknown>,
): Promise<void> {
  const cordon = async (cordoned: boolean) => {
    for (const { name: node } of nodes.filter((node) => node !== home)) {
      await home.call("hypercore.v1.ClusterAdminService/Cordon", { node, cordoned });
    }
    await until(
      "all know that",
      () =>
        nodes.every(({ running }) =>
          running.cluster.core.nodes().every(({ name, header }) =>
            name === home.name || header?.cordoned === cordoned
          )
        ),
    );
  };
  await cordon(true);
  await work();
  await cordon(false);
}

async function write({ dataDir }: TestNode, volume: string, text: string): Promise<void> {
  await Deno.mkdir(`${dataDir}/volumes/${volume}/data`, { recursive: true });
  await Deno.writeTextFile(`${dataDir}/volumes/${volume}/data/table`, text);
}

function read({ dataDir }: TestNode, volume: string): Promise<string> {
  return Deno.readTextFile(`${dataDir}/volumes/${volume}/data/table`);
}

/** Returns the names of the workloads that run on reachable nodes. */
function running(via: TestNode): string {
  return via.running.cluster.core.list().filter(({ isLive, workload }) =>
    isLive && workload.status === "running"
  )
    .map(({ workload: { sourceRequest } }) => sourceRequest!.replica?.service ?? sourceRequest!.name).sort()
    .join();
}

async function outcomes(via: TestNode): Promise<string> {
  const { findings } = await clientOf(via, LossService).check({});
  return findings.filter(({ topic }) => topic === "application" || topic === "workload")
    .map(({ subject, outcome }) => `${subject} ${outcome}`).sort().join();
}

function untilRecordsAgree(nodes: readonly TestNode[], requests: number): Promise<unknown> {
  const stores = nodes.map(({ running }) => running.records);
  return until(
    "all have the same records",
    () =>
      stores[0].list("request/").length === requests &&
      new Set(stores.map(({ table }) => table.digest)).size === 1,
  );
}

/** Returns the plan, as soon as the failure is detected. */
function planOf(via: TestNode, nodes: string[]) {
  return until(
    "the failure is detected",
    () =>
      clientOf(via, LossService).planLoss({ nodes }).catch((error) => {
        assert.match(error.message, /it is alive|still reaches it/);
        return undefined;
      }),
  );
}

async function declare(via: TestNode, nodes: string[], goneVolumeIds: string[] = []): Promise<void> {
  const steps = await Array.fromAsync(clientOf(via, LossService).declareLost({ nodes, goneVolumeIds }));
  assert.deepEqual(steps.filter(({ failed }) => failed).map(({ text }) => text), []);
}

Deno.test("node lost continues without two of three nodes, as check has predicted", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ENROLLED);
  const { nodes, nodes: [n1, n2, n3] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const deploy = (name: string, service: string, fields = {}) => {
    const template = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] }, ...fields };
    return Array.fromAsync(
      clientOf(n3, AppService).deploy({ application: { name, services: [{ name: service, template }] } }),
    );
  };
  await placeOn(n3, nodes, async () => {
    await deploy("site", "web");
    await deploy("shop", "db", { mounts: mountsOf("shop_db"), backup: BACKUP });
    await spawn(n3, "wiki", { mounts: mountsOf("wiki"), backup: BACKUP, env: ["PASSWORD=s3cret"] });
    await spawn(n3, "cache", { mounts: mountsOf("cache") });
    await spawn(n3, "plain");
  });
  await spawn(n1, "kept", { mounts: mountsOf("kept"), node: "n1" });
  for (const volume of ["shop_db", "wiki"]) {
    await write(n3, volume, "saved");
    await n3.call("hypercore.v1.BackupService/Create", { volume });
  }
  await untilRecordsAgree(nodes, 1);

  await t.step("check predicts what the failover does", async () => {
    const expected = "cache lost,kept lost,plain waits,shop waits,site returns,wiki waits";
    await until("n1 knows all workloads", () => running(n1) === "cache,db,kept,plain,web,wiki");
    assert.equal(await outcomes(n1), expected);
    await assert.rejects(declare(n1, ["n3"]), /it is alive/);
    isolate(n3, [n1, n2]);
    // Only now, when no periodic backup can get it.
    for (const volume of ["shop_db", "wiki"]) await write(n3, volume, "newer");
    await until("only the replica without a volume has returned", () => running(n1) === "kept,web");
    await until(
      "it has passed its health check",
      () => n1.running.cluster.core.replicas("site")[0].workload.health === "healthy",
    );
    assert.equal(await outcomes(n1), "cache down,kept lost,plain down,shop down,site waits,wiki down");
  });

  await t.step("without a majority, a change warns, and nothing overrides unnamed nodes", async () => {
    const warningOf = async () => {
      let warning: string | null = null;
      const onHeader = (header: Headers) => warning = header.get(WARNING_HEADER);
      await clientOf(n1, SecretService).set({ name: "s", value: new Uint8Array([1]) }, { onHeader });
      return warning;
    };
    assert.equal(await warningOf(), null);
    isolate(n2, [n1]);
    await until("n1 has no majority", () => !n1.running.cluster.core.hasMajority);
    assert.match(await warningOf() ?? "", /only 1 of 3 members; .* may override this one/);
    await assert.rejects(declare(n1, ["n3"]), /not a majority without n2, which cannot be reached/);
    await assert.rejects(
      n1.call("hypercore.v1.VolumeService/Remove", { name: "wiki", lost: true }),
      /node lost n3/,
    );
  });

  await t.step("a second run completes an interrupted one", async () => {
    const plan = await planOf(n1, ["n2", "n3"]);
    const gone = plan.volumes.filter(({ restoreAtMs }) => restoreAtMs === 0n);
    assert.deepEqual(
      [plan.overridesMajority, plan.volumes.length, gone.map(({ name }) => name)],
      [true, 3, [
        "cache",
      ]],
    );
    await assert.rejects(declare(n1, ["n2", "n3"]), /volume "cache" would lose all its data too/);
    const interrupt = new AbortController();
    const request = { nodes: ["n2", "n3"], goneVolumeIds: [gone[0].id] };
    await assert.rejects(async () => {
      for await (const { text } of clientOf(n1, LossService).declareLost(request, interrupt)) {
        if (text === "revoked n3") interrupt.abort();
      }
    });
    await until(
      "the first run has ended",
      () =>
        declare(n1, request.nodes, request.goneVolumeIds).then(() => true, (error) => {
          assert.match(error.message, /is declaring nodes lost/);
          return false;
        }),
    );
    await until("all with data run", () => running(n1) === "db,kept,plain,web,wiki");
    await n1.call("hypercore.v1.VolumeService/Acknowledge", { name: "cache" });
    await declare(n1, request.nodes);
    await until("all run", () => running(n1) === "cache,db,kept,plain,web,wiki");
    assert.deepEqual([await read(n1, "shop_db"), await read(n1, "wiki")], ["saved", "saved"]);
    const { id } = n1.running.cluster.core.named("wiki")!.workload;
    assert.match(JSON.stringify(await n1.engine.spec(id)), /PASSWORD=s3cret/);
    const { findings } = await clientOf(n1, LossService).check({});
    assert.deepEqual(findings.filter(({ topic }) => topic === "restore").map(({ subject }) => subject), [
      "shop_db",
      "wiki",
    ]);
    assert(!findings.some(({ topic }) => topic === "majority" || topic === "unreachable"));
    await declare(n1, ["n2", "n3"]);
    // That needs a majority of its voters.
    await n1.call("cluster.services.api.ClusterService/Stop", { id: "kept" });
    await n1.call("hypercore.v1.VolumeService/Remove", { name: "kept" });
  });

  await t.step("a lost node ends its workloads, and its data is kept aside when it joins anew", async () => {
    await until(
      "n3 runs nothing",
      async () => (await n3.engine.list()).every(({ status }) => status !== "running"),
    );
    const dataDir = await Deno.makeTempDir({ prefix: "hc-lost-" });
    await using stack = new AsyncDisposableStack();
    stack.defer(() => Deno.remove(dataDir, { recursive: true }));
    await n3.running[Symbol.asyncDispose]();
    await Deno.rename(`${n3.dataDir}/volumes`, `${dataDir}/volumes`);
    const { host, port } = n1.running.cluster.membership.self.address;
    const joining = { joins: [`${host}:${port}`], joinToken: await newJoinToken(n1) };
    const { nodes: [again] } = stack.use(
      await startNodes(
        ["n3"],
        () => ({ isEnrolled: true, config: { dataDir }, cluster: joining }),
      ),
    );
    const { name } = await until(
      "its volume has another name",
      () => n1.running.volumeRecords.holders().find(({ name }) => name.startsWith("wiki-")),
    );
    assert.deepEqual([await read({ ...again, dataDir }, name), await read(n1, "wiki")], ["newer", "saved"]);
  });
});

Deno.test("node lost restores the volume of one of two nodes after the other has restarted", async () => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-lost-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const first = await startNodes(
    ["n1", "n2"],
    (name) => ({ ...ENROLLED, ...(name === "n1" && { config: { dataDir } }) }),
  );
  const { nodes, nodes: [n1, n2] } = stack.use(first);
  n2.engine.onExec = withoutShell();
  const template = {
    imageRef: "db:1",
    memory: 64,
    health: { test: ["CMD", "true"] },
    mounts: mountsOf("shop_db"),
  };
  const application = {
    name: "shop",
    services: [
      { name: "db", template },
      { name: "files", template: { ...template, mounts: mountsOf("shop_files") } },
    ],
  };
  await placeOn(n2, nodes, () => Array.fromAsync(clientOf(n2, AppService).deploy({ application })));
  await write(n2, "shop_db", "saved");
  await n2.call("hypercore.v1.BackupService/Create", { volume: "shop_db" });
  const target = await Deno.makeTempDir({ prefix: "hc-lost-" });
  stack.defer(() => Deno.remove(target, { recursive: true }));
  await write(n2, "shop_files", "offsite");
  await untilRecordsAgree(nodes, 0);
  await n2.call("hypercore.v1.OffsiteService/Set", { target: { url: target } });
  await clientOf(n2, OffsiteService).backUp({});
  await untilRecordsAgree(nodes, 0);
  for (const { running } of nodes) await running[Symbol.asyncDispose]();

  const machine = { ...ENROLLED, config: { dataDir }, parts: { identity: n1.identity } };
  const { nodes: [alone] } = stack.use(await startNodes(["n1"], () => machine));
  alone.engine.onExec = withoutShell();
  assert.equal(await outcomes(alone), "shop down");
  const owner = () => new OffsiteRecords(alone.running.records).settings()!.owner;
  const before = owner();
  await Deno.rename(`${target}/config`, `${target}/hidden`);
  const steps = await Array.fromAsync(clientOf(alone, LossService).declareLost({ nodes: ["n2"] }));
  assert.match(steps.find(({ failed }) => failed)!.text, /^Cannot use target .*: it has no repository/);
  await Deno.rename(`${target}/hidden`, `${target}/config`);
  await declare(alone, ["n2"]);
  assert.notDeepEqual(owner(), before, "the target is marked");
  assert(alone.running.cluster.core.hasMajority);
  await until("both run", () => running(alone) === "db,files");
  assert.equal(await read({ ...alone, dataDir }, "shop_db"), "saved");
  assert.equal(await read({ ...alone, dataDir }, "shop_files"), "offsite");

  // The lost node has set the target. It was read and marked, but gets no backups until an operator confirms it.
  assert(
    steps.some(({ text }) =>
      /^settings that were last changed on n2 are quarantined: offsite\/settings; .*"hypercore node confirm n2"$/
        .test(text)
    ),
  );
  const offsite = clientOf(alone, OffsiteService);
  await assert.rejects(offsite.backUp({}), /the offsite target is quarantined/);
  await assert.rejects(offsite.set({ keep: 3 }), /the offsite target is quarantined/);
  assert.match((await offsite.status({})).problem, /the offsite target is quarantined/);
  await alone.call("hypercore.v1.ClusterAdminService/Confirm", { node: "n2" });
  assert.equal((await offsite.set({ keep: 3 })).status!.problem, "");
});
