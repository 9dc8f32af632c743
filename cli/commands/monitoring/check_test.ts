import assert from "node:assert/strict";
import { TAG } from "../../../agent/cluster/core/tags.ts";
import { LOSS_REPORTED_MS } from "../../../agent/operations/check/core/backup_damage.ts";
import {
  encodeLosses,
  NO_LOSSES,
  type WriteLosses,
} from "../../../agent/storage/volumes/core/write_losses.ts";
import { create } from "@bufbuild/protobuf";
import type { ListedInstance } from "../../../agent/cluster/core/reads.ts";
import { ClusterCheck, type ClusterCheckOptions } from "../../../agent/operations/check/cluster_check.ts";
import type { VolumeInfo, WorkloadInfo } from "../../../agent/operations/check/core/snapshot.ts";
import { NOW_MS, Scene } from "../../../agent/operations/check/core/testing.ts";
import { type AppReport, observe, problemsOf, unavailableIds } from "../../../agent/apps/core/problems.ts";
import { PLAIN } from "../../../agent/storage/volumes/core/mirroring.ts";
import { AppStateSchema, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { AppHomeSchema } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { LossPeerService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { diskFull } from "../../../runtime/lib/errors.ts";
import { nameWithTime } from "../../../runtime/volumes/names.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import { against } from "../../testing/against.ts";

const MINUTE_MS = 60_000;

/** Three nodes, and two applications on n1. Each has a web server, and a database whose volume is mirrored to n2 and backed up to n3. */
class Site extends Scene {
  discarded: { name: string; discardedAtMs: number }[] = [];

  constructor() {
    super(3);
    for (const application of ["shop", "wiki"]) {
      const volume = this.volume(`${application}_data`, { n3: [9, 24] });
      this.place(volume, ["n1", "n2"]);
      const db = this.run(`${application}/db.1`, { backup: { everySeconds: 900 } }, { volumes: [volume] });
      Object.assign(db.state, { mirrored: true, backupAtMs: BigInt(NOW_MS - 9 * MINUTE_MS) });
      this.run(`${application}/web.1`);
    }
    this.set([...this.nodes.keys()], { probe: { imageDigests: [""] } });
  }

  /** Puts the copies of a volume on these nodes, the primary first. Those on nodes that are down are out of sync. */
  place({ register }: VolumeInfo, nodeIds: string[]): void {
    const copies = nodeIds.map((id) => ({ id, nodeId: id, nodeName: id, isInSync: this.#isLive(id) }));
    const [primary] = nodeIds;
    const mirroring = { ...PLAIN, wanted: 2, minCopies: 1, copies };
    Object.assign(register, {
      holder: primary,
      holderName: primary,
      copyId: primary,
      leaseMs: 5_000,
      mirroring,
    });
  }

  /** Continues everything on n2, after n1 has died. */
  failOver(): void {
    this.set(["n1"], { life: "unreachable" });
    for (const volume of this.volumes) this.place(volume, ["n2", "n1"]);
    for (const workload of this.workloads) workload.nodeId = "n2";
  }

  /** Runs the command against an agent whose real check sees this cluster. */
  async check(...args: string[]): Promise<{ code: number; out: string }> {
    const probe = (id: string) => () =>
      Promise.resolve({ ...this.nodes.get(id)!.probe, nowMs: BigInt(Date.now()) });
    const check = new ClusterCheck(fake<ClusterCheckOptions>({
      probed: { set() {} },
      snapshots: {
        take: () => ({ ...this, headcount: this.headcount }),
        addBackups: () => Promise.resolve(),
      },
      homes: { nodes: () => [{ application: "wiki" }], former: () => [] },
      appHomes: { of: () => this.#home(), absences: () => [] },
      inventory: { down: () => new Map() },
      appStates: { list: () => this.#applications() },
      core: { list: () => [] },
      certificates: { statuses: () => [] },
      schedules: { all: () => [] },
      pools: { list: () => [] },
      unconfirmed: { list: () => [] },
      records: { list: () => [] },
      settings: { differing: () => new Map() },
      eligibility: { ofEach: () => Promise.resolve({ verdicts: [] }) },
      policies: { judges: () => () => Promise.resolve(undefined) },
      survey: { probe: () => Promise.resolve(new Map()), blocks: () => Promise.resolve([]) },
      network: { client: fakeClients(LossPeerService, (id) => ({ probe: probe(id) })) },
    }));
    const report = await check.all(new AbortController().signal);
    const findings = report.findings.map((each) => ({ ...each, maxLossMs: BigInt(each.maxLossMs ?? 0) }));
    const { code, out, err } = await against({ loss: { check: () => ({ ...report, findings }) } }, [
      "check",
      ...args,
    ]);
    assert.equal(err, "");
    return { code, out };
  }

  #isLive(nodeId = ""): boolean {
    return this.nodes.get(nodeId)?.life === "live";
  }

  /** The directory of wiki is managed on n1. */
  #home() {
    if (this.nodes.get("n1")!.life === "revoked") return undefined;
    const { holder } = this.volumes[1].register;
    const away = holder === "n1"
      ? "n1 is unreachable"
      : `its files are on ${holder}, where the services can use them, until n1 is back`;
    const folder = { path: "/srv/wiki", original: "/srv/.hypercore-originals/wiki" };
    const folders = [{ folder, absence: this.#isLive("n1") ? "" : away }];
    return create(AppHomeSchema, { node: "n1", nodeId: "n1", folders });
  }

  #applications(): AppReport[] {
    const instanceOf = ({ nodeId, state }: WorkloadInfo) =>
      fake<ListedInstance>({ nodeName: nodeId, isLive: this.#isLive(nodeId), workload: state });
    const observed = observe(this.workloads.map(instanceOf), undefined);
    return Array.from(
      Map.groupBy(this.workloads, ({ request }) => request.replica!.application),
      ([name, own]) => {
        const releases = own.map(({ request, state }) =>
          create(ServiceReleaseSchema, {
            service: { name: request.replica!.service },
            replicaIds: [state.id],
          })
        );
        const problems = problemsOf(releases, observed);
        const state = create(AppStateSchema, {
          name,
          status: problems.at(0)?.status ?? "running",
          services: releases.map((release) => ({
            name: release.service.name,
            replicas: 1,
            ready: 1 - unavailableIds(release, observed).length,
            workloadIds: release.replicaIds,
          })),
        });
        return { ...state, problems };
      },
    );
  }
}

async function assertPrints(site: Site, code: number, lines: string[]): Promise<void> {
  assert.deepEqual(await site.check(), { code, out: `${lines.join("\n")}\n` });
}

Deno.test("check of a healthy cluster answers the three questions in four lines", async () => {
  await assertPrints(new Site(), 0, [
    "OK: All 4 services are running.",
    "No data was lost.",
    "The last backup is 9 minutes old.",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check reports a dead node as one problem after the failover", async () => {
  const site = new Site();
  site.failOver();
  await assertPrints(site, 2, [
    "CRITICAL: Node n1 is down. All 4 services are running.",
    "No synced write was lost. Writes that were not yet synced when a node failed may be missing.",
    "The last backup is 9 minutes old.",
    "",
    "Critical: Node n1 is down.",
    "  Volume shop_data has 1 of 2 copies in sync, n1 is missing.",
    "  Volume wiki_data has 1 of 2 copies in sync, n1 is missing.",
    "  Application wiki: /srv/wiki on n1 is unavailable: its files are on n2, where the services can use them, until n1 is back.",
    "  Forecast: Application shop: if n2 dies, db, web would stay down (restoring a backup loses at most 15m of writes): only 1 of 3 nodes would be left, and a failover needs a majority.",
    "  Forecast: Application wiki: if n2 dies, db, web would stay down (restoring a backup loses at most 15m of writes): only 1 of 3 nodes would be left, and a failover needs a majority.",
    '  Fix: Start or reconnect n1. If n1 is gone for good, run "hypercore node lost n1", which discards all data that no other node or backup has.',
    "",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check says that a failover in progress needs no help", async () => {
  const site = new Site();
  site.set(["n1"], { life: "unreachable" });
  await assertPrints(site, 2, [
    "CRITICAL: Node n1 is down. 0 of 4 services are running. shop/db, shop/web, wiki/db and 1 more are failing over to other nodes.",
    "No synced write was lost. Writes that were not yet synced when a node failed may be missing.",
    "The last backup is 9 minutes old.",
    "",
    "Critical: Node n1 is down: 4 services are failing over; it was the primary node of the volumes shop_data, wiki_data.",
    "  Application shop may be down; web is starting on another node; db is failing over to the copy on n2 (within seconds, or after 2m if n1 is still running the service without its agent).",
    "  Application wiki may be down; web is starting on another node; db is failing over to the copy on n2 (within seconds, or after 2m if n1 is still running the service without its agent).",
    "  Volume shop_data has 1 of 2 copies in sync, n1 is missing.",
    "  Volume wiki_data has 1 of 2 copies in sync, n1 is missing.",
    "  Application wiki: /srv/wiki on n1 is unavailable: n1 is unreachable.",
    '  Fix: Wait for the failover, which is automatic. Then start or reconnect n1. If n1 is gone for good, run "hypercore node lost n1", which discards all data that no other node or backup has.',
    "",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check reports a full disk as one problem", async () => {
  const site = new Site();
  const { message: refusal, reason: refusalReason } = diskFull("spawn the workload");
  site.set(["n3"], { probe: { diskFreeBytes: 40n << 20n, refusal, refusalReason } });
  await assertPrints(site, 2, [
    "CRITICAL: Node n3 has run out of disk space. All 4 services are running.",
    "No data was lost.",
    "The last backup is 9 minutes old.",
    "",
    "Critical: Node n3 has run out of disk space: 0 % of its disk is free (40 MiB).",
    "  Node n3 accepts no new workloads: the node's disk is full; free space with `remove`, `image rm` or `volume remove`, which delete containers, images or the data of a volume.",
    '  Fix: Free up space on n3, or enlarge its disk. "hypercore volume list" and "hypercore image list" show what you could remove.',
    "",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check reports a failing backup with the age of the last good one", async () => {
  const site = new Site();
  const ageMs = 26 * 60 * MINUTE_MS;
  site.volumes[0].places = [{ nodeId: "n3", timesMs: [NOW_MS - ageMs] }];
  Object.assign(site.workloads[0].state, {
    backupAtMs: BigInt(NOW_MS - ageMs),
    backupProblem: 'Cannot back up volume "shop_data": some of its files cannot be read',
  });
  await assertPrints(site, 1, [
    'WARNING: "shop/db.1" cannot be backed up. All 4 services are running.',
    "No data was lost.",
    "The last backup of shop is 26 hours old, and the others are newer. New backups of shop are failing or late.",
    "",
    'Warning: "shop/db.1" cannot be backed up: the last backup is 26 hours old, and one is due every 15m. The error is: Cannot back up volume "shop_data": some of its files cannot be read.',
    '  Fix: Correct the cause of that error, and then run "hypercore backup shop" to try again.',
    "",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check says which writes are gone after a lost node's volume was restored", async () => {
  const site = new Site();
  site.failOver();
  site.set(["n1"], { life: "revoked" });
  site.nodes.set("n4", new Scene(4).nodes.get("n4")!);
  for (const volume of site.volumes) {
    site.place(volume, ["n2", "n3"]);
    volume.register.voters[0] = { id: "v-n4", nodeId: "n4" };
  }
  site.volumes[0].register.restoredAtMs = NOW_MS - 24 * MINUTE_MS;
  await assertPrints(site, 1, [
    "WARNING: Volume shop_data was restored to older data. All 4 services are running.",
    "Data was lost: shop_data was restored to its state of 24 minutes ago, and the writes between then and the restore are gone.",
    "The last backup is 9 minutes old.",
    "",
    "Warning: Volume shop_data was restored to older data: a copy from 24 minutes ago.",
    '  Fix: Find out which data is missing in the application, and enter it again if you can. Then run "hypercore volume acknowledge shop_data" to clear this warning.',
    "",
    "Note: Node n1 was declared lost or removed, and is no longer a member.",
    "Add --all to see forecasts and details.",
  ]);
});

Deno.test("check does not claim that no data was lost unless it knows", async () => {
  const dataAfter = async (change: (site: Site) => void) => {
    const site = new Site();
    change(site);
    return JSON.parse((await site.check("--json")).out).answers.data;
  };
  assert.deepEqual(await dataAfter((site) => site.set(["n1", "n2"], { life: "unreachable" })), {
    state: "unknown",
    text:
      "It is not known whether data was lost: the only current copy of each of shop_data, wiki_data is on n1, which is unreachable.",
  });
  assert.equal((await dataAfter((site) => site.set(["n2", "n3"], { life: "unreachable" }))).state, "unknown");
  const deleteDirectory = (site: Site) => {
    site.volume("notes");
    site.set(["n1"], { probe: { missingVolumeIds: ["notes", "shop_data"] } });
  };
  assert.deepEqual(await dataAfter(deleteDirectory), {
    state: "lost",
    text: "Data was lost: the data of notes is missing on n1.",
  });
  const discard = (site: Site) =>
    site.discarded.push({ name: "notes", discardedAtMs: NOW_MS - 5 * MINUTE_MS });
  assert.deepEqual(await dataAfter(discard), {
    state: "lost",
    text: "Data was lost: notes was discarded 5 minutes ago, because no node had its data any more.",
  });
});

Deno.test("check reports crashes and forced unmounts for a week", async () => {
  const dataWith = async (nodeId: string, losses: Partial<WriteLosses>) => {
    const site = new Site();
    site.set([nodeId], { tags: { [TAG.writeLosses]: encodeLosses({ ...NO_LOSSES, ...losses }) } });
    return JSON.parse((await site.check("--json")).out).answers.data;
  };
  const failedAtMs = NOW_MS - 5 * MINUTE_MS;
  const longAgoMs = NOW_MS - LOSS_REPORTED_MS;
  assert.deepEqual(await dataWith("n1", { failedAtMs }), {
    state: "intact",
    text: "No synced write was lost. Writes that were not yet synced when a node failed may be missing.",
  });
  assert.deepEqual(await dataWith("n3", { failedAtMs, forced: new Map([["shop_data", failedAtMs]]) }), {
    state: "unknown",
    text: "It is not known whether data was lost: shop_data was unmounted by force 5 minutes ago, " +
      "and may lack the writes that were not synced by then.",
  });
  const intact = { state: "intact", text: "No data was lost." };
  assert.deepEqual(await dataWith("n3", { failedAtMs }), intact, "n3 has no copy");
  assert.deepEqual(
    await dataWith("n1", { failedAtMs: longAgoMs, forced: new Map([["shop_data", longAgoMs]]) }),
    intact,
  );
});

Deno.test("a former member and a volume that was set aside do not change the exit code", async () => {
  const site = new Site();
  site.nodes.set("n4", { ...new Scene(4).nodes.get("n4")!, life: "revoked" });
  site.volume(nameWithTime("shop_data", NOW_MS));
  const { code, out } = await site.check();
  assert.deepEqual([code, out.trimEnd().split("\n").length], [0, 5]);
  assert.match(out, /^Note: Node n4 was declared lost or removed/m);
  const all = await site.check("--all");
  assert.match(all.out, /^Detail: Volume shop_data-\S+ was set aside/m);
  assert.match(all.out, /^Detail: Application wiki: .*\.hypercore-originals/m);
  assert.match(all.out, /^Forecast: Application shop: if n1 dies, db, web would restart automatically\.$/m);
});
