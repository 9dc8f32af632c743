import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { MountSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppRevisionSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { SavedClusterSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { anonymousName, declaredName } from "../../../runtime/volumes/generated_names.ts";
import { fake } from "../../../tests/support/fake.ts";
import { backUpCluster, type ClusterBackupOptions, type ClusterSources, isDue } from "./coordinator.ts";
import { MAX_CREDENTIAL_BYTES, MAX_FORMER_OWNERS, MAX_TARGET_RETRIES } from "./limits.ts";
import { countVanished, lostSnapshotsText } from "./lost_snapshots.ts";
import { recoverableMounts } from "./recovery.ts";
import { failoverGroups } from "./saved_mirroring.ts";
import {
  claimTarget,
  mayWrite,
  newOwnership,
  resticFailure,
  shouldStopRetrying,
  type TargetRepository,
} from "./target_repository.ts";
import {
  backupsIn,
  clusterTags,
  expiredSnapshots,
  markTags,
  newestMark,
  nextLabel,
  parseSnapshots,
  type Snapshot,
} from "./snapshots.ts";
import { indexAsOf } from "../../storage/backups/catalog.ts";
import { checkTarget, parseTargetAddress } from "./target.ts";

const DAY_MS = 86_400_000;
const S3 = {
  url: "s3:https://s3.example.com/bucket",
  credentials: { AWS_ACCESS_KEY_ID: "the-id", AWS_SECRET_ACCESS_KEY: "the-secret" },
  sshKey: "",
  hostKey: "",
  recoveryKey: "THE-KEY",
};

/** Returns the snapshots of a backup with one volume. Their ids begin with the label. */
function backup(
  label: string,
  {
    atMs = 0,
    isComplete = true,
    isManual = false,
    tenant = undefined as string | undefined,
    retained = 0,
    uses = [] as string[],
    images = [] as string[],
  } = {},
): Snapshot[] {
  const content = {
    volumesAtMs: new Map([["db", atMs]]),
    withImages: new Set<string>(),
    imageSnapshots: images,
  };
  return [
    { id: `${label}-volume`, tags: ["volume=db", "id=db", `backup=${label}`] },
    {
      id: `${label}-cluster`,
      tags: clusterTags({ label, atMs, isComplete, isManual, tenant, retained, ...content }, uses),
    },
  ];
}

Deno.test("a target is a directory, or an address of restic for S3, SFTP or REST", () => {
  assert.deepEqual(
    [
      "/mnt/a b",
      "s3:s3.example.com/bucket/a",
      "s3:http://[::1]:9000/bucket",
      "rest:https://example.com:8000/a/",
    ]
      .map((url) => parseTargetAddress(url).kind),
    ["folder", "s3", "s3", "rest"],
  );
  assert.deepEqual(["sftp:ann@nas:backups", "sftp://ann@[::1]:2222//srv"].map(parseTargetAddress), [
    { kind: "sftp", user: "ann", host: "nas", port: 22 },
    { kind: "sftp", user: "ann", host: "::1", port: 2222 },
  ]);
  for (
    const url of ["", "backups", "rclone:a:b", "sftp:nas:/a", "sftp:ann@-nas:/a", "s3:https://host", "/a\nb"]
  ) {
    assert.throws(() => parseTargetAddress(url), /it must be \/DIR/, url);
  }
});

Deno.test("credentials are limited in size and kind, and are never repeated", async () => {
  checkTarget(S3);
  const refuses = (fields: object, reason: RegExp) =>
    assert.throws(() => checkTarget({ ...S3, ...fields }), reason);
  refuses({ credentials: {} }, /it needs --credentials FILE/);
  refuses({ credentials: { ...S3.credentials, PATH: "/tmp" } }, /may set only AWS_ACCESS_KEY_ID/);
  refuses({ credentials: { AWS_SESSION_TOKEN: "x".repeat(MAX_CREDENTIAL_BYTES + 1) } }, /have more than/);
  refuses({ url: "sftp:ann@nas:/a", credentials: {} }, /it needs --ssh-key FILE/);
  const files = { bad: "# comment\nthe-secret\n" };
  const lines = [["rest:https://ann:the-secret@example.com/"], [S3.url, "--credentials", "bad"]];
  const results = await Promise.all(
    lines.map((args) => runCli(["backup", "offsite", "set", ...args], { files })),
  );
  assert.deepEqual(results.map(({ code, err }) => [code, err.includes("the-secret")]), [
    [2, false],
    [2, false],
  ]);
  assert.match(results[0].err, /its address must not contain credentials/);
  assert.match(results[1].err, /line 2: it is not NAME=VALUE/);
  const { message } = resticFailure("Fatal: https://ann:p%40ss@host/ refuses the-id and the-secret\n", S3);
  assert.equal(message, `Cannot use target "${S3.url}": https://host/ refuses *** and ***`);
});

Deno.test("restic is ended at once if the target is full, and after some retries otherwise", () => {
  const retry = (file: string, reason: string) =>
    `Save(<data/${file}>) returned error, retrying after 1.2s: ${reason}\n`;
  const full = retry("a", "write /mnt/data/a: no space left on device");
  assert(shouldStopRetrying(full));
  assert.match(
    resticFailure(full, S3).message,
    /: it is full \(write \/mnt\/data\/a: no space left on device\)$/,
  );
  const reset = (file: string, times: number) => retry(file, "connection reset").repeat(times);
  assert(!shouldStopRetrying(reset("a", MAX_TARGET_RETRIES) + reset("b", MAX_TARGET_RETRIES)));
  assert(shouldStopRetrying(reset("a", MAX_TARGET_RETRIES + 1)));
  assert.match(resticFailure(reset("a", 2), S3).message, /": connection reset$/);
});

Deno.test("an error that restic prints as JSON reads like its plain form", () => {
  const target = { ...S3, credentials: { ...S3.credentials, AWS_SECRET_ACCESS_KEY: 'a"b' } };
  const cases = [
    [
      "not-found",
      "Fatal: unable to open config file: no such file\nIs there a repository at this place?\ns3:x",
    ],
    ["conflict", "repository is already locked by PID 7\nlock was created a minute ago"],
    ["unavailable", 'Fatal: the server rejects a"b'],
  ];
  for (const [code, message] of cases) {
    const json = JSON.stringify({ message_type: "exit_error", code: 1, message });
    const error = resticFailure(`${json}\n`, target);
    assert.deepEqual([error.code, error.message], [code, resticFailure(message, target).message]);
  }
});

Deno.test("restic is ended at once if the bucket is missing or the S3 key is wrong", () => {
  const cases = [
    ["not-found", "The specified bucket does not exist"],
    ["unavailable", "The AWS Access Key Id you provided does not exist in our records."],
    ["unavailable", "The request signature we calculated does not match the signature you provided."],
  ];
  for (const [code, reason] of cases) {
    const retried = `Stat(<config/>) returned error, retrying after 1.2s: Stat: ${reason}\n`;
    assert(shouldStopRetrying(retried), reason);
    const fatal =
      `Fatal: unable to open config file: Stat: ${reason}\nIs there a repository at this place?\n`;
    for (const stderr of [retried, fatal]) assert.equal(resticFailure(stderr, S3).code, code, stderr);
  }
});

Deno.test("a cluster writes only under its own mark, or one that it has succeeded", () => {
  const mark = (generation: number, owner: string) => ({ id: owner, tags: markTags({ generation, owner }) });
  const newest = newestMark([mark(10, "b"), mark(9, "z"), mark(10, "a")]);
  assert.deepEqual(newest, { generation: 10, owner: "b" });
  assert.deepEqual([["b"], ["a", "z"]].map((former) => mayWrite(newOwnership(former), newest)), [
    true,
    false,
  ]);
  assert(!mayWrite(newOwnership([...Array(MAX_FORMER_OWNERS).fill("a"), "b"]), newest));
});

Deno.test("a node without a majority does not write after a backup that it does not know", async () => {
  const snapshots = [{ id: "mark", tags: markTags({ generation: 1, owner: "a" }) }, ...backup("1.2")];
  const options = fake<ClusterBackupOptions>({
    repository: { target: S3, list: () => Promise.resolve(snapshots) },
    settings: { target: S3, owner: "a", formerOwners: [] },
    knownLabel: "1.1",
  });
  const sources = { core: { hasMajority: false } } as ClusterSources;
  await assert.rejects(
    backUpCluster(sources, options),
    /have written backups there, and this node cannot reach them/,
  );
});

Deno.test("backups are ordered by their labels, whatever the clocks say", () => {
  const snapshots = [
    ...backup("2.3", { atMs: 1 }),
    ...backup("1.10", { atMs: 9 }),
    ...backup("1.9", { atMs: 99 }),
  ];
  assert.deepEqual(backupsIn(snapshots).map(({ label }) => label), ["1.9", "1.10", "2.3"]);
  assert.deepEqual([5, 50].map((nowMs) => nextLabel(snapshots, { generation: 2, nowMs })), ["2.11", "2.50"]);
  const foreign = { id: "a".repeat(64), hostname: "laptop", tags: ["backup=1.1"] };
  assert.deepEqual(parseSnapshots(JSON.stringify([foreign])), []);
});

Deno.test("retention keeps marks, daily and complete backups, and all that they use", () => {
  const snapshots = [
    { id: "mark", tags: markTags({ generation: 1, owner: "a" }) },
    ...backup("1.1", { atMs: 0 }),
    ...backup("1.2", { atMs: DAY_MS }),
    ...backup("1.3", { atMs: DAY_MS + 1 }),
    ...backup("1.4", { atMs: 2 * DAY_MS }),
    ...backup("1.5", { atMs: 2 * DAY_MS + 1, isComplete: false }),
    backup("1.6")[0],
    ...backup("1.7", { atMs: 2 * DAY_MS + 2, isComplete: false, uses: ["1.1-volume"] }),
    backup("1.8")[0],
  ];
  assert.deepEqual(expiredSnapshots(snapshots, { keep: 1, keepDaily: 2 }), [
    "1.1-cluster",
    "1.2-volume",
    "1.2-cluster",
    "1.5-volume",
    "1.5-cluster",
    "1.6-volume",
  ]);
});

Deno.test("periodic offsite backups displace a manual one only after 30 days", () => {
  const expiredAfter = (days: number) =>
    expiredSnapshots([
      ...backup("1.1", { isManual: true }),
      ...backup("1.2", { atMs: 1 }),
      ...backup("1.3", { atMs: days * DAY_MS }),
    ], { keep: 1, keepDaily: 0 }).filter((id) => id.endsWith("cluster"));
  assert.deepEqual([30, 31].map(expiredAfter), [["1.2-cluster"], ["1.1-cluster", "1.2-cluster"]]);
});

Deno.test("the offsite backups that a tenant requests displace only its own", () => {
  const snapshots = [
    ...backup("1.1"),
    ...backup("1.2", { atMs: 1, tenant: "zeta" }),
    ...[3, 4, 5, 6].flatMap((at) => backup(`1.${at}`, { atMs: at, tenant: "acme" })),
  ];
  assert.deepEqual(expiredSnapshots(snapshots, { keep: 1, keepDaily: 1 }), ["1.3-volume", "1.3-cluster"]);
});

Deno.test("each file that the target loses from snapshots/ is noticed", () => {
  const snapshots = [
    { id: "image", tags: ["image=sha256:0", "backup=1.1"] },
    ...backup("1.1", { images: ["image"], retained: 1 }),
    // A node was down, so this backup has the earlier data. It also used a volume that was purged since.
    backup("1.2", { atMs: 1, uses: ["1.1-volume", "purged"], retained: 2 })[1],
    ...backup("1.3", { atMs: 2, retained: 3 }),
  ];
  const textWithout = (lost: string, keep = 3) => {
    const left = snapshots.filter(({ id }) => id !== lost);
    return lostSnapshotsText(left, { vanished: countVanished(left, "1.3"), policy: { keep, keepDaily: 0 } });
  };
  assert.equal(textWithout(""), undefined);
  for (const { id } of snapshots) assert.match(textWithout(id)!, /has lost files in snapshots/, id);
  assert.match(textWithout("1.1-volume")!, /2 backups up to 1970-01-01T00:00:00.001Z lack a volume/);
  assert.equal(textWithout("1.1-volume", 1), undefined, "the damaged backups have expired");
});

Deno.test("a damaged offsite backup does not displace an intact one", () => {
  const snapshots = [...backup("1.1"), backup("1.2", { atMs: 1 })[1]];
  assert.deepEqual(expiredSnapshots(snapshots, { keep: 1, keepDaily: 1 }), []);
});

Deno.test("incomplete offsite backups do not displace a complete one that has only lost an image", () => {
  const snapshots = [
    ...backup("1.1", { images: ["lost"] }),
    ...backup("1.2", { atMs: 1, isComplete: false }),
  ];
  assert.deepEqual(expiredSnapshots(snapshots, { keep: 1, keepDaily: 1 }), []);
});

Deno.test("a workload is recovered without its anonymous volume from 0.5.0, and the owner is told", () => {
  const id = "a".repeat(12);
  const mounts = ["rows", declaredName(id, "/data"), anonymousName(id, "/data")]
    .map((source) => create(MountSchema, { type: "volume", source, target: "/data" }));
  const recovered = recoverableMounts("db", { mounts });
  assert.deepEqual(recovered.mounts, mounts.slice(0, 2));
  assert.match(recovered.warnings.join(), /^workload "db" starts with an empty \/data, because/);
});

Deno.test("a recovery knows which volumes fail over together before their workloads exist", () => {
  const mounting = (...names: string[]) => ({
    mounts: names.map((source) => ({ type: "volume" as const, source })),
  });
  const services = Object.entries({ db: mounting("a", "b"), dump: mounting("b", "c"), web: mounting() })
    .map(([name, template]) => ({ service: { name, template }, replicaIds: [name] }));
  const value = toBinary(AppRevisionSchema, create(AppRevisionSchema, { services }));
  const saved = create(SavedClusterSchema, {
    records: [{ key: "app-revision/shop/1", value }],
    workloads: [{ request: mounting("d", "e", "not-recovered") }],
  });
  const groups = [
    ["a", "b", "c", "shop.db..logs--1"],
    ["d", "e"],
    ["shop.web..x--1", "shop.web..y--1"],
    ["unused"],
  ];
  assert.deepEqual(failoverGroups(groups.flat(), saved), groups);
});

Deno.test("after the loss of the mark, new backups still count as the newest", async () => {
  const repository = fake<TargetRepository>({ mark: () => Promise.resolve() });
  const ownership = { owner: "a", formerOwners: [] };
  assert.equal((await claimTarget(repository, { ownership, snapshots: backup("2.1") })).generation, 3);
});

Deno.test("a backup is due after a change of the settings, each interval, and with backoff", () => {
  const dueAt = (seconds: number, { setAtMs = 0n, attemptAtMs = 1n, failures = 0 }) =>
    isDue({ everySeconds: 3600, setAtMs }, { progress: { attemptAtMs, failures }, nowMs: seconds * 1000 });
  assert.deepEqual([59, 61].map((at) => dueAt(at, { setAtMs: 2n })), [false, true]);
  assert.deepEqual([3599, 3601, -3601].map((at) => dueAt(at, {})), [false, true, true]);
  assert.deepEqual([239, 241].map((at) => dueAt(at, { failures: 3 })), [false, true]);
  assert(dueAt(3601, { failures: 2000 }));
  const setAhead = { setAtMs: BigInt(365 * DAY_MS) };
  assert.deepEqual([3599, 3601].map((at) => dueAt(at, setAhead)), [false, true]);
});

Deno.test("a backup with the time of a wrong clock hides no other one", () => {
  const backups = [100, 200, 1, 9_000, 300].map((atMs) => ({ atMs }));
  assert.deepEqual([0, 150, 250, 350, Infinity].map((atMs) => indexAsOf(backups, atMs)), [-1, 0, 1, 4, 4]);
});
