import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppFolders,
  AppFoldersSchema,
  type AppRevision,
  AppRevisionSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Fake, fake } from "../../../tests/support/fake.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { ManagingNode } from "../../storage/volumes/home_node_records.ts";
import { claimsToStore } from "./claims.ts";
import { AppInventory, type AppInventoryOptions } from "./mod.ts";

type Request = MessageInitShape<typeof VmSpawnRequestSchema>;

/** The records that an inventory reads, in memory. */
class Records {
  readonly deployed = new Set<string>();
  readonly revisions = new Map<string, AppRevision>();
  readonly folders = new Map<string, AppFolders>();
  readonly volumes: { id: string; name: string; holder: string; createdAtMs: number }[] = [];
  /** The applications whose image versions are stored. */
  readonly imageVersions = new Set<string>();
  readonly backedUp = new Set<string>();
  readonly secrets: string[] = [];
  readonly schedules: Request[] = [];
  readonly homes = new Map<string, Fake<ManagingNode>>();
  /** How often all volumes or all applications were listed. */
  listings = 0;
  readonly options = fake<AppInventoryOptions>({
    nodeId: "n1",
    nodeName: "n1",
    store: {
      names: this.deployed,
      record: (name: string) => this.deployed.has(name) ? {} : undefined,
      knownNames: () => [...this.imageVersions],
      hasRecordsForRedeploy: (name: string) => this.imageVersions.has(name),
      isKnown: (name: string) => this.revisions.has(name) || this.folders.has(name),
      revisions: {
        list: (name: string) => this.revisions.has(name) ? [{ value: this.revisions.get(name) }] : [],
      },
      releases: (name: string) => this.revisions.get(name)?.services ?? [],
      directories: {
        get: (name: string) => this.folders.get(name) ?? create(AppFoldersSchema),
        all: () => this.#listed(this.folders),
      },
    },
    core: { list: () => [], unreachable: () => [] },
    enrolled: { isDenied: (id: string) => id === "lost", everyone: [{ id: "lost", name: "n9" }] },
    appVolumes: { used: (name: string) => this.#used(name) },
    volumeRecords: {
      registers: () => this.#listed(this.volumes),
      homes: { of: (name: string) => this.homes.get(name), former: () => [], assigned() {} },
    },
    backupRecords: {
      places: () => [],
      hasOffsiteTarget: false,
      hasKey: (id: string) => this.backedUp.has(id),
    },
    folders: { uses: () => [] },
    secrets: { list: () => this.secrets.map((name) => ({ name })) },
    schedules: {
      list: () =>
        this.schedules.map((each) => ({ id: each.name, request: create(VmSpawnRequestSchema, each) })),
    },
  });
  readonly inventory = new AppInventory(this.options);

  addVolumes(...names: string[]): void {
    for (const name of names) {
      const count = this.volumes.length;
      this.volumes.push({ id: String(count), name, holder: "n1", createdAtMs: count });
    }
  }

  deleteVolume(name: string, { hasBackups }: { hasBackups: boolean }): void {
    const volume = this.volumes.findLast((each) => each.name === name)!;
    volume.holder = "";
    if (hasBackups) this.backedUp.add(volume.id);
  }

  up(application: string, template: Request, externalVolumes: string[] = []): void {
    const services = [{ service: { name: "web", template, externalVolumes } }];
    this.deployed.add(application);
    this.revisions.set(application, create(AppRevisionSchema, { services }));
  }

  down(application: string): void {
    const claims = claimsToStore(application, this.options);
    this.folders.set(application, create(AppFoldersSchema, { claims }));
    this.deployed.delete(application);
    this.revisions.delete(application);
  }

  /** Returns a line for each volume in an application's inventory. */
  lines(application: string): string[] {
    return this.inventory.of(application).volumes.map(({ name, state, isOwned, otherUsers }) =>
      [name, state, ...isOwned ? [] : ["not owned"], ...otherUsers].join(", ")
    );
  }

  #listed<T>(all: T): T {
    this.listings++;
    return all;
  }

  #used(application: string) {
    const { services = [] } = this.revisions.get(application) ?? {};
    const names = services.flatMap(({ service }) => requestedVolumes(service.template));
    return this.volumes.filter(({ name, holder }) => holder !== "" && names.includes(name));
  }
}

function mounting(...sources: string[]): Request {
  return { mounts: sources.map((source) => ({ type: "volume", source })) };
}

Deno.test("the inventory has unused, set-aside and deleted volumes", () => {
  const records = new Records();
  records.addVolumes("shop_db", "shop_gone", "shop_old", "shop_db-20270101-000000", "shopping_db");
  records.deleteVolume("shop_db", { hasBackups: true });
  records.deleteVolume("shop_gone", { hasBackups: false });
  records.addVolumes("shop_db");
  records.up("shop", mounting("shop_db"));

  assert.deepEqual(records.lines("shop"), [
    "shop_db, deleted",
    "shop_db, used",
    "shop_db-20270101-000000, set-aside",
    "shop_old, unused",
  ]);
});

Deno.test("volumes with chosen names stay in the inventory after down", () => {
  const records = new Records();
  records.addVolumes("media", "pgdata", "pgdata-20270101-000000", "shop_external", "stranger");
  records.up("shop", mounting("pgdata", "media", "shop_external"), ["media", "shop_external"]);
  records.down("shop");

  assert.deepEqual(records.lines("shop"), [
    "media, unused, not owned",
    "pgdata, unused",
    "pgdata-20270101-000000, set-aside",
    "shop_external, unused, not owned",
  ]);
});

Deno.test("a new volume with the name of a deleted one has another owner", () => {
  const records = new Records();
  records.addVolumes("pgdata");
  records.up("shop", mounting("pgdata"));
  records.down("shop");
  records.deleteVolume("pgdata", { hasBackups: true });
  records.addVolumes("pgdata");

  assert.deepEqual(records.lines("shop"), ["pgdata, deleted", "pgdata, unused, not owned"]);
});

Deno.test("an application that is down still uses the volumes and secrets of another", () => {
  const records = new Records();
  records.addVolumes("shop_db");
  records.secrets.push("shop_key", "shop_own", "wiki_key");
  records.up("shop", mounting("shop_db"));
  records.down("shop");
  records.up("wiki", { ...mounting("shop_db"), secretEnv: { KEY: "shop_key" } });
  records.down("wiki");

  assert.deepEqual(records.lines("shop"), ['shop_db, unused, application "wiki"']);
  assert.deepEqual(records.lines("wiki"), ["shop_db, unused, not owned"]);
  assert.deepEqual(
    records.inventory.of("shop").secrets.map(({ name, otherUsers }) => [name, ...otherUsers]),
    [
      ["shop_key", 'application "wiki"'],
      ["shop_own"],
    ],
  );
});

Deno.test("a schedule belongs to the only application whose data it uses", () => {
  const records = new Records();
  records.addVolumes("shop_db", "shop_files");
  records.schedules.push(
    { name: "dump", ...mounting("shop_db") },
    { name: "archive", ...mounting("shop_files", "wiki_files") },
    { name: "shop" },
  );

  assert.deepEqual(records.inventory.of("shop").schedules.map(({ name }) => name), ["dump"]);
  assert.deepEqual(records.lines("shop"), ["shop_db, unused", 'shop_files, unused, schedule "archive"']);
});

Deno.test("a schedule that uses an external volume does not belong to the application", () => {
  const records = new Records();
  records.addVolumes("shop_media");
  records.up("shop", mounting("shop_media"), ["shop_media"]);
  records.down("shop");
  records.schedules.push({ name: "thumbnails", ...mounting("shop_media") });

  assert.deepEqual(records.inventory.of("shop").schedules, []);
});

Deno.test("the backups of a shared volume stay after its other user has created it again", () => {
  const records = new Records();
  records.addVolumes("pgdata");
  records.up("shop", mounting("pgdata"));
  records.down("shop");
  records.deleteVolume("pgdata", { hasBackups: true });
  records.addVolumes("pgdata");
  records.up("wiki", mounting("pgdata"));

  assert.equal(records.lines("shop")[0], 'pgdata, deleted, application "wiki"');
});

Deno.test("set-aside data and the backups of a deleted volume stay with the other users of that volume", () => {
  const records = new Records();
  records.addVolumes(
    "shop_v2_db",
    "shop_v2_db-20270101-000000",
    "shop_external",
    "shop_external-20270101-000000",
  );
  records.up("shop", mounting("shop_external"), ["shop_external"]);
  records.up("shop-v2", mounting("shop_v2_db"));
  records.down("shop-v2");
  records.deleteVolume("shop_v2_db", { hasBackups: true });
  records.deleteVolume("shop_external", { hasBackups: false });

  assert.deepEqual(records.lines("shop"), [
    "shop_external-20270101-000000, set-aside, not owned",
    'shop_v2_db, deleted, application "shop-v2"',
    'shop_v2_db-20270101-000000, set-aside, application "shop-v2"',
  ]);
});

Deno.test("an application that 0.4.0 has taken down uses the volumes that it backed up", () => {
  const records = new Records();
  records.addVolumes("shop_v2_db");
  records.folders.set("shop-v2", create(AppFoldersSchema, { keptBackup: { volumeIds: ["0"] } }));

  assert.deepEqual(records.lines("shop"), ['shop_v2_db, unused, application "shop-v2"']);
});

Deno.test("an application uses the managed directory in which its project is", () => {
  const records = new Records();
  const volume = "shop.srv.shop--node";
  records.addVolumes(volume);
  records.homes.set("shop", {
    node: "n1",
    nodeId: "n1",
    isLost: false,
    folders: [{ path: "/srv/shop", volume }],
  });
  for (const [name, folder] of [["blog", "/srv/shop/blog"], ["shop-v2", "/srv/shop-v2"], ["proxy", "/srv"]]) {
    records.folders.set(name, create(AppFoldersSchema, { home: { node: "n1", folder } }));
  }

  assert.deepEqual(records.lines("shop"), [`${volume}, unused, application "blog"`]);
});

Deno.test("a converted path stays in the inventory after its volume has gone", () => {
  const records = new Records();
  const volumes = [{ node: "n1", path: "/srv/shop", volume: "shop.srv.shop--node" }];
  records.folders.set("shop", create(AppFoldersSchema, { volumes }));
  records.down("shop");

  assert.deepEqual(records.folders.get("shop")!.volumes, []);
  assert.deepEqual(records.inventory.of("shop").convertedPaths.map(({ path }) => path), ["/srv/shop"]);
});

Deno.test("the inventory has no converted paths on a lost node", () => {
  const records = new Records();
  const volumes = ["n1", "n9"].map((node) => ({ node, path: "/srv/shop" }));
  records.folders.set("shop", create(AppFoldersSchema, { volumes }));

  assert.deepEqual(records.inventory.of("shop").convertedPaths.map(({ node }) => node), ["n1"]);
});

Deno.test("the applications that are down are found without reading all records for each", () => {
  const records = new Records();
  records.addVolumes("pgdata", "pgdata-20270101-000000");
  records.up("shop", mounting("pgdata"));
  records.down("shop");
  for (let application = 0; application < 1_000; application++) {
    records.folders.set(`app${application}`, create(AppFoldersSchema));
    records.addVolumes(...Array.from({ length: 16 }, (_, volume) => `app${application}_${volume}`));
  }
  records.listings = 0;

  const down = records.inventory.down();
  assert.equal([...down.values()].flat().length, records.volumes.length);
  assert.equal(records.listings, 3);
});

Deno.test("an application that version 0.4.0 took down may use any secret, until it is deployed again", () => {
  const records = new Records();
  const possibleUsers = () => records.inventory.of("shop").unrecordedApplications;
  records.secrets.push("shop_password");
  records.imageVersions.add("shop").add("blog");
  assert.deepEqual(possibleUsers(), ["blog"]);

  records.up("blog", {});
  assert.deepEqual(possibleUsers(), []);
  records.down("blog");
  assert.deepEqual(possibleUsers(), []);
});
