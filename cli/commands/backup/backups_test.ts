import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { loweringRefusal } from "../../../agent/storage/volumes/core/mirroring.ts";
import { errorHeaders } from "../../../runtime/lib/error_tags.ts";
import { restorePreview } from "../../../agent/apps/backups/restore_preview.ts";
import { against } from "../../testing/against.ts";

const AT = "2026-01-31T12:00:00.000Z", atMs = BigInt(Date.parse(AT));
const moment = { atMs, volumes: ["shop_db", "shop_files"], nodes: ["n2"], hasImages: true };

/** Returns the previews of an agent that has this restore point. */
function previewsOf(point: typeof moment, folders: string[] = []) {
  return { restore: () => restorePreview({ ...point, application: "shop", atMs: Number(atMs), folders }) };
}

Deno.test("backup prints the time and the directories that it lacks, and backups lists it", async () => {
  const apps = {
    backup: () => ({ moment, folders: ["/srv/x"] }),
    listBackups: () => ({ moments: [moment], unreachable: ["n3 is down"] }),
  };
  const made = await against({ apps }, ["backup", "shop"]);
  assert.deepEqual([made.code, made.out], [0, `${AT}: shop_db, shop_files on n2\n`]);
  assert.match(made.err, /\/srv\/x is a bind mount from a node, and is not backed up/);
  assert.match(
    (await against({ apps }, ["backup", "list", "shop"])).out,
    /\n2026-01-31T12:00:00.000Z .* n2 +shop_db, shop_files\n$/,
  );
  const listed = await against({ apps }, ["backup", "list", "shop", "--json"]);
  assert.deepEqual(JSON.parse(listed.out), [{ at: AT, volumes: moment.volumes, nodes: ["n2"] }]);
  assert.deepEqual([listed.code, listed.err], [0, "warning: restore points may be missing: n3 is down\n"]);
});

Deno.test("backup prints its restore point, and then fails for a path that it lacks", async () => {
  const unprotectedPaths = ["/srv/my uploads"];
  const apps = { backup: () => ({ moment, folders: ["/srv/cache", ...unprotectedPaths], unprotectedPaths }) };
  const { code, out, err } = await against({ apps }, ["backup", "shop"]);
  assert.deepEqual([code, out], [1, `${AT}: shop_db, shop_files on n2\n`]);
  assert.match(
    err,
    /is stored, but it lacks the files in \/srv\/my uploads\.\n.*--exclude-folder '\/srv\/my uploads'/,
  );
  assert.doesNotMatch(err, /Backed up/);
  const json = await against({ apps }, ["backup", "shop", "--json"]);
  assert.deepEqual([json.code, JSON.parse(json.out).unprotectedPaths], [1, unprotectedPaths]);
});

Deno.test("restore says where the replaced data is, and fails if a service does not serve", async () => {
  const problems: string[] = [], asked: bigint[] = [];
  const volumes = [{ name: "shop_db", node: "n1", keptAs: "shop_db-20260201-080000" }];
  const apps = {
    listBackups: () => ({ moments: [moment] }),
    restore: (
      request: { atMs: bigint },
    ) => (asked.push(request.atMs), { atMs, volumes, unchanged: ["shop_new"], problems }),
  };
  const previews = previewsOf(moment);
  const restored = await against({ apps, previews }, ["backup", "restore", "shop", "--at", AT]);
  assert.equal(restored.code, 0);
  assert.deepEqual(restored.out.trimEnd().split("\n"), [
    "shop_db on n1 is restored; the replaced data is kept as shop_db-20260201-080000",
    "shop_new is not in this backup, and stays as it is",
    `shop is restored as of ${AT}; acknowledge with: hypercore backup acknowledge shop`,
  ]);
  problems.push("shop/db.1 is unhealthy");
  const failed = await against({ apps, previews }, ["backup", "restore", "shop"]);
  assert.equal(failed.code, 1);
  assert.match(failed.err, new RegExp(`^warning: everything written since ${AT} will be gone`, "m"));
  assert.match(failed.err, /\nThe volumes are restored, but shop\/db.1 is unhealthy\n$/);
  for (const time of ["tomorrow", "2", "2026-02-30", "2026-13-01T00:00:00Z"]) {
    const refused = await against({ apps }, ["backup", "restore", "shop", "--at", time]);
    assert.equal(refused.code, 2);
    assert.match(refused.err, /is not a time such as/);
  }
  assert.deepEqual(asked, [atMs, 0n]);
});

Deno.test("--at takes ages and yesterday, besides times", async () => {
  const asked: number[] = [];
  const apps = {
    listBackups: () => ({}),
    restore: (request: { atMs: bigint }) => (asked.push(Number(request.atMs)), { atMs }),
  };
  for (const [time, minutes] of [["2h", 120], ["1h30m", 90], ["yesterday", 1_440], ["7d", 10_080]] as const) {
    const beforeMs = Date.now();
    await against({ apps }, ["backup", "restore", "shop", "--at", time]);
    const nowMs = asked.pop()! + minutes * 60_000;
    assert(beforeMs <= nowMs && nowMs <= Date.now(), time);
  }
  for (const time of ["2026-01-31", AT, "latest"]) {
    await against({ apps }, ["backup", "restore", "shop", "--at", time]);
  }
  assert.deepEqual(asked, [Date.UTC(2026, 0, 31), Number(atMs), 0]);
});

Deno.test("apps and the commands for backups show a managed directory by its path", async () => {
  const [volume, path] = ["shop.srv.shop--node", "/srv/shop"];
  const managed = { ...moment, volumes: [volume] };
  const apps = {
    backup: () => ({ moment: managed }),
    getFolders: () => ({ folders: { volumes: [{ volume, path }] } }),
    listBackups: () => ({ moments: [managed], coveredFolders: { [volume]: path } }),
    restore: () => ({ atMs, volumes: [{ name: volume, node: "n1" }] }),
    acknowledge: () => ({ volumes: [volume] }),
    list: () => ({ applications: [{ name: "shop", services: [{ copies: { [volume]: "n1 in sync" } }] }] }),
  };
  for (
    const line of [
      "backup shop",
      "backup list shop",
      "backup restore shop --yes",
      "backup acknowledge shop",
      "apps",
    ]
  ) {
    const agent = { apps, previews: previewsOf(managed, [path]) };
    const { out } = await against(agent, line.split(" "));
    assert(out.includes(path) && !out.includes(volume), out);
    assert((await against(agent, [...line.split(" "), "--json"])).out.includes(volume));
  }
});

Deno.test("restore asks if a restore point records no images, and --yes answers", async () => {
  const accepted: boolean[] = [];
  const apps = {
    listBackups: () => ({ moments: [{ ...moment, hasImages: false }] }),
    restore(request: { acceptsUnknownImages: boolean }) {
      accepted.push(request.acceptsUnknownImages);
      return { atMs };
    },
  };
  const previews = previewsOf({ ...moment, hasImages: false });
  const asked = await against({ apps, previews }, ["backup", "restore", "shop"]);
  assert.match(asked.err, /does not record which images[^]*no terminal to ask; --yes confirms it/);
  assert.deepEqual([asked.code, accepted], [2, []]);
  const confirmed = await against({ apps, previews }, ["backup", "restore", "shop", "--yes"]);
  assert.match(confirmed.err, /does not record which images/);
  assert.deepEqual([confirmed.code, accepted], [0, [true]]);
});

Deno.test("restore asks before it lowers the minimum of copies", async () => {
  const accepted: boolean[] = [];
  const apps = {
    listBackups: () => ({ moments: [] }),
    restore({ acceptsLowerMinimum }: { acceptsLowerMinimum: boolean }) {
      accepted.push(acceptsLowerMinimum);
      if (acceptsLowerMinimum) return { atMs };
      const error = loweringRefusal("shop_db", "no other node has room");
      throw new ConnectError(error.message, Code.FailedPrecondition, errorHeaders(error));
    },
  };
  const answer = (text: string) =>
    against({ apps, previews: previewsOf(moment) }, ["backup", "restore", "shop"], {
      terminal: true,
      stdin: new Blob([text]).stream(),
    });
  const declined = await answer("n\n");
  assert.match(declined.err, /no other node has room[^]*Restore with one copy\?/);
  assert.deepEqual([declined.code, accepted.splice(0)], [1, [false]]);
  assert.deepEqual([(await answer("y\n")).code, accepted], [0, [false, true]]);
});

Deno.test("restore advises up if a service fails on a restored managed directory", async () => {
  const apps = {
    listBackups: () => ({ moments: [moment], coveredFolders: { shop_files: "/srv/shop" } }),
    restore: () => ({ atMs, problems: ["shop/web.1 is backing-off"] }),
  };
  const previews = previewsOf(moment, ["/srv/shop"]);
  const { code, err } = await against({ apps, previews }, ["backup", "restore", "shop", "--yes"]);
  assert.match(err, /backing-off\n.*do not create it\. Run "hypercore up"/);
  assert.equal(code, 1);
});

Deno.test("apps shows that an application was restored", async () => {
  const services = [{ name: "db", restoredAtMs: { shop_db: atMs } }];
  const apps = { list: () => ({ applications: [{ name: "shop", status: "running" as const, services }] }) };
  for (const args of [["apps"], ["apps", "shop"]]) {
    assert.match(
      (await against({ apps }, args)).out,
      /running, restored.*as of 2026.*: hypercore backup acknowledge shop\n/s,
    );
  }
});
