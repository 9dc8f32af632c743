import assert from "node:assert/strict";
import { fromJson } from "@bufbuild/protobuf";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { ApplicationSchema, AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { dataFiles, startTarget, type TestTarget } from "../../support/offsite_targets.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { FIRST_BACKUP_MS } from "../../../agent/storage/backups/limits.ts";
import { AppStore } from "../../../agent/apps/store/app_store.ts";
import { CertificateRecords } from "../../../agent/network/certificates/certificate_records.ts";
import { TargetRepository } from "../../../agent/operations/offsite/target_repository.ts";
import { Restic } from "../../../agent/storage/backups/restic.ts";
import { pem } from "../../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../../agent/cluster/peer/make_certificate.ts";
import { clientOf, startNodes, type TestNode } from "../../cluster/nodes.ts";

/** Kind of the target; see `startTarget`. */
const KIND = Deno.env.get("HYPERCORE_TARGET") ?? "sftp";

/** Nodes that use one target, and everything that they and their clients have printed. */
class Lab implements AsyncDisposable {
  readonly printed: string[] = [];
  /** Time by which backups become due. */
  clockMs = Date.now();
  readonly #stack = new AsyncDisposableStack();

  constructor(readonly target: TestTarget) {
    this.#stack.use(target);
  }

  async start(...names: string[]): Promise<TestNode[]> {
    const write = (...parts: unknown[]) => void this.printed.push(JSON.stringify(parts));
    const log = { debug: write, info: write, warn: write, error: write };
    const scheduleClock = () => this.clockMs;
    const { nodes } = this.#stack.use(await startNodes(names, () => ({ parts: { log, scheduleClock } })));
    for (const { engine } of nodes) engine.onExec = withoutShell();
    return nodes;
  }

  /** Runs a command line. TARGET stands for the target and its credentials. */
  async cli(node: TestNode, line: string, stdin = "") {
    const { url, flags } = this.target;
    const args = line.split(" ").flatMap((word) => word === "TARGET" ? [url, ...flags] : word);
    const files = Object.fromEntries(flags.slice(1).map((path) => [path, Deno.readTextFileSync(path)]));
    const api = ["--api", `127.0.0.1:${node.running.apiAddress.port}`];
    const result = await runCli([...args, ...api], { files, stdin: new Blob([stdin]).stream() });
    this.printed.push(result.out, result.err);
    return result;
  }

  async json(node: TestNode, line: string, stdin = "") {
    const { code, out, err } = await this.cli(node, `${line} --json`, stdin);
    assert.equal(code, 0, out + err);
    return JSON.parse(out);
  }

  /** Checks that a command fails with one line. */
  async refuses(node: TestNode, line: string, reason: RegExp, stdin = ""): Promise<void> {
    const { code, out, err } = await this.cli(node, line, stdin);
    assert.match(err, reason);
    assert.deepEqual([code, out, err.trim().split("\n").length], [1, "", 1]);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }
}

/** An application with a volume on n1, and one on n2. The constraints also allow a later machine. */
const SHOP = fromJson(ApplicationSchema, {
  name: "shop",
  services: [["db", "n2", []], ["web", "n1", [{ service: "db", condition: "healthy" }]]].map((
    [name, avoided, dependsOn],
  ) => ({
    name,
    dependsOn,
    template: {
      imageRef: `${name}:1`,
      memory: 64,
      health: { test: ["CMD", "true"] },
      constraints: [`node.name != ${avoided}`],
      mounts: [{ type: "volume", source: `shop_${name}`, target: "/data" }],
    },
  })),
});

async function addCertificate({ running }: TestNode): Promise<void> {
  const key = makeKey();
  const [notBefore, notAfter] = [0, Date.now() + 86_400_000].map((ms) => new Date(ms));
  const chain = pem("CERTIFICATE", makeCertificate({ key, names: ["a.test"], notBefore, notAfter }));
  await new CertificateRecords(running.records).putCertificate("a.test", { chain, key });
}

async function write({ dataDir }: TestNode, volume: string, text: string): Promise<void> {
  await Deno.mkdir(`${dataDir}/volumes/${volume}/data`, { recursive: true });
  await Deno.writeTextFile(`${dataDir}/volumes/${volume}/data/file`, text);
}

function read({ dataDir }: TestNode, volume: string): Promise<string> {
  return Deno.readTextFile(`${dataDir}/volumes/${volume}/data/file`);
}

Deno.test("a lost cluster is recovered from its offsite target, and writes there no more", async (t) => {
  await using lab = new Lab(await startTarget(KIND));
  const step = async (name: string, run: () => Promise<void>) => assert(await t.step(name, run), name);
  const [n1, n2] = await lab.start("n1", "n2");
  const [[fresh], [drill]] = [await lab.start("fresh"), await lab.start("drill")];
  await Array.fromAsync(clientOf(n1, AppService).deploy({ application: SHOP }));
  await lab.json(n1, "secret set password", "s3cret");
  const { id } = await lab.json(n2, "spawn single:1 --name single --node n2 --volume texts:/data");
  await lab.json(n1, "token create ann --role read");
  await lab.json(n1, "spawn job:1 --name yearly --schedule @yearly");
  await new AppStore(n1.running.records).putHostnames("removed", { slot: "inherited" });
  await addCertificate(n1);
  await write(n1, "shop_db", "row 1");
  await write(n2, "shop_web", "upload");
  await write(n2, "texts", "text");
  for (const { running: { cluster, records } } of [n1, n2]) {
    const knowsAll = () => cluster.core.list().length === 3 && records.list("volume/").length === 3;
    await until("it knows all workloads and volumes", knowsAll);
  }
  let key = "", first = "", moment = "";

  await step("the volumes of an application are paused together, and only for a local copy", async () => {
    ({ recoveryKey: key } = await lab.json(n2, "backup offsite set TARGET --keep 1 --keep-daily 0"));
    assert.match(key, /^([0-9A-Z]{4}-){7}[0-9A-Z]{4}$/);
    let mostPaused = 0;
    for (const { engine } of [n1, n2]) {
      const pause = engine.pause.bind(engine);
      engine.pause = async (...args) => {
        await pause(...args);
        mostPaused = Math.max(mostPaused, n1.engine.paused.size + n2.engine.paused.size);
      };
    }
    ({ at: first } = await lab.json(n2, "backup offsite backup"));
    assert.deepEqual([mostPaused, n1.engine.paused.size, n2.engine.paused.size], [2, 0, 0]);
    const { completeAt, backups, verifiedAt } = await lab.json(n2, "backup offsite status");
    assert.equal(Date.parse(verifiedAt), lab.clockMs);
    assert.deepEqual([completeAt, backups], [first, [first]]);
    const { offsite } = n2.running;
    const [[id, atMs], [, sameMs], [, laterMs]] = [...offsite.state()!.volumes].sort((a, b) => a[1] - b[1]);
    assert.deepEqual([sameMs, laterMs, atMs < laterMs], [atMs, Date.parse(first), true]);
    const { signal } = new AbortController();
    assert.equal((await offsite.openBackup({ id, name: "shop" }, { atMs, signal })).atMs, atMs);
    moment = new Date(atMs).toISOString();
  });

  // The next step shows that the cluster may still write.
  await step("a drill recovers without a claim to the target", async () => {
    await lab.json(drill, "backup recover TARGET --read-only --yes", key);
    assert.equal(await read(drill, "shop_db"), "row 1");
    await lab.refuses(drill, "backup offsite status", /no offsite target is set/);
  });

  await step("a backup without a node keeps the earlier data of that node, and says so", async () => {
    await until("n1 has the target", () => n1.running.offsite.state()?.completeAtMs);
    await n2[Symbol.asyncDispose]();
    await until("n2 is gone", () => n1.running.cluster.core.unreachable([n2.identity.nodeId]).length > 0);
    await write(n1, "shop_db", "row 2");
    await lab.refuses(
      n1,
      "backup offsite backup",
      /lacks the current data of "\w+", "\w+"; node "n2" is unreachable/,
    );
    const { code, out } = await lab.cli(n1, "backup offsite status");
    assert.match(out, new RegExp(`^backups +2, .*\ncomplete +${first}\nproblem +Cannot complete`, "m"));
    assert.equal(code, 1);
  });

  await step("bad input changes nothing", async () => {
    await lab.refuses(fresh, "backup recover TARGET", /: the recovery key is wrong/, "WRONG");
    await lab.refuses(
      fresh,
      "backup recover TARGET --at 2020-01-01",
      /all backups are newer than the requested time; the oldest is from/,
      key,
    );
    await lab.refuses(
      fresh,
      `backup offsite set ${lab.target.dir}`,
      /it is neither empty nor a restic repository/,
    );
    await lab.refuses(fresh, "backup offsite set TARGET", /it has the backups of another cluster/);
    await lab.refuses(
      n1,
      "backup recover TARGET",
      /not empty, because it has applications, workloads, volumes, schedules, secrets, an off/,
      key,
    );
    await lab.refuses(fresh, "backup offsite status", /no offsite target is set/);
    assert.deepEqual(await lab.json(fresh, "volume list"), []);
  });

  await step("a recovery that fails halfway continues, and brings everything back", async () => {
    const { records } = fresh.running;
    const put = records.put.bind(records);
    records.put = (key, ...rest) =>
      key === "app/shop" ? Promise.reject(new Error("disk error")) : put(key, ...rest);
    assert.match(
      (await lab.cli(fresh, "backup recover TARGET", key)).err,
      /disk error. Run the command again/,
    );
    records.put = put;
    const { at, volumes, running, warnings } = await lab.json(fresh, "backup recover TARGET", `${key}\n`);
    assert.deepEqual(volumes, [
      { name: "shop_db", at },
      { name: "shop_web", at: moment },
      { name: "texts", at: first },
    ]);
    assert.deepEqual(running, ["single", "shop"]);
    assert.match(warnings[0], /^the backup was incomplete/);
    const texts = await Promise.all(["shop_db", "shop_web", "texts"].map((name) => read(fresh, name)));
    assert.deepEqual(texts, ["row 2", "upload", "text"]);
    const listed: { id: string }[] = await lab.json(fresh, "list");
    assert.deepEqual([listed.length, listed.some((each) => each.id === id)], [4, true]);
    assert.match(warnings.join("\n"), /^the API tokens are quarantined/m);
    assert.doesNotMatch((await lab.cli(fresh, "token list")).out, /^ann /m);
    assert.match((await lab.cli(fresh, "node review backup")).out, /api-token\/ann/);
    await lab.cli(fresh, "node confirm backup api-token/ann");
    assert.match((await lab.cli(fresh, "token list")).out, /^ann /m);
    assert.equal(new CertificateRecords(records).certificates().length, 1);
    assert.equal(new TextDecoder().decode(records.open(records.get("secret/password")!)), "s3cret");
    assert(records.get("secret/password")!.isSealed);
    assert.deepEqual(new AppStore(records).hostnames("removed"), { slot: "inherited" });
    const announced: { restoredAt: string }[] = await lab.json(fresh, "volume list");
    assert.deepEqual(announced.map(({ restoredAt }) => restoredAt), [at, moment, first]);
    assert.match((await lab.cli(fresh, "apps shop")).out, new RegExp(`as of ${moment}`));
  });

  await step("the old cluster stops writing, also after it has declared nodes lost", async () => {
    const { signal } = new AbortController();
    await lab.refuses(n1, "backup offsite backup", /it was taken over by "backup recover"/);
    assert.match(await n1.running.offsite.markTarget(signal) ?? "", /it was taken over/);
  });

  await step("one node alone goes on, replaces what the target has lost, and restores a volume", async () => {
    await write(fresh, "shop_db", "row 3");
    await n1[Symbol.asyncDispose]();
    for (const path of dataFiles(`${lab.target.dir}/backups`)) await Deno.remove(path);
    const progress = () => fresh.running.offsiteRecords.progress(lab.target);
    const { label } = progress();
    lab.clockMs += FIRST_BACKUP_MS;
    await until("there is a periodic backup", () => progress().label !== label, 5 * DEADLINE_MS);
    // Only a manual backup displaces the earlier manual ones.
    await lab.json(fresh, "backup offsite backup");
    assert.equal(progress().backupsAtMs.length, 1);
    assert.equal((await lab.json(fresh, "backup offsite status")).late, false);
    await lab.refuses(
      fresh,
      `backup offsite restore shop_db --at ${first}`,
      /all its offsite backups are newer/,
    );
    const { name } = await lab.json(fresh, "backup offsite restore shop_db");
    assert.match(name, /^shop_db-[0-9]{8}-[0-9]{6}$/);
    assert.equal(await read(fresh, name), "row 3");
    assert.equal(await read(fresh, (await lab.json(fresh, "backup offsite restore texts")).name), "text");
  });

  await step("another cluster takes the target over only if it is told to", async () => {
    const set = "backup offsite set TARGET --key-file -";
    await lab.refuses(drill, set, /it has the backups of another cluster/, key);
    assert.equal((await lab.json(drill, `${set} --take-over`, key)).recoveryKey, undefined);
    await lab.refuses(fresh, "backup offsite backup", /it was taken over/);
    assert.equal((await lab.json(drill, "backup offsite set --every 5m")).everySeconds, 300);
    if (KIND !== "sftp") return;
    const { offsiteRecords } = drill.running;
    const settings = offsiteRecords.settings()!;
    const [host] = settings.target.hostKey.split(" ");
    const hostKey = `${host} ${await Deno.readTextFile(`${lab.target.dir}/key.pub`)}`;
    await offsiteRecords.putSettings({ ...settings, target: { ...settings.target, hostKey } });
    await lab.refuses(drill, "backup offsite backup", /the SSH host key of its server has changed/);
  });

  await step("a target that a newer build has written to is neither read nor changed", async () => {
    const { target } = fresh.running.offsiteRecords.settings()!, { signal } = new AbortController();
    await using newer = await TargetRepository.open(target, { dir: `${drill.dataDir}/newer`, signal });
    await Deno.writeTextFile(`${newer.workDir}/file`, "unknown");
    await newer.writeFile("file", ["format=99"]);
    for (const line of ["backup offsite backup", "backup offsite restore shop_db"]) {
      await lab.refuses(fresh, line, /Cannot use target ".*": it has format 99, .*; use a newer build/);
    }
  });

  await step("an unreachable target pauses nothing, and no output has its credentials", async () => {
    await lab.target.stop();
    fresh.engine.pause = () => Promise.reject(new Error("paused"));
    await lab.refuses(
      fresh,
      "backup offsite backup",
      /^hypercore: Cannot use target ".*": .*(refused|no repository)/,
    );
    assert.equal((await lab.json(fresh, "backup offsite key")).recoveryKey, key);
    assert.match((await lab.cli(fresh, "audit")).out, /Recover/);
    await lab.json(fresh, "backup offsite remove");
    await until(
      "the local copies are deleted",
      () => !Deno.readDirSync(`${fresh.dataDir}/offsite`).some(({ name }) => name !== "tmp"),
    );
    assert.deepEqual([...Deno.readDirSync(`${fresh.dataDir}/offsite/tmp`)], []);
    assert.deepEqual(lab.printed.filter((text) => text.includes(lab.target.secret)), []);
  });
});

Deno.test("a slow volume delays only its own application, which stays consistent", async () => {
  await using lab = new Lab(await startTarget("folder"));
  const [n1, n2] = await lab.start("n1", "n2");
  await Array.fromAsync(clientOf(n1, AppService).deploy({ application: SHOP }));
  await lab.json(n2, "spawn single:1 --name single --node n2 --volume texts:/data");
  for (const [node, volume] of [[n1, "shop_db"], [n2, "shop_web"], [n2, "texts"]] as const) {
    await write(node, volume, "first");
  }
  for (const { running: { cluster, records } } of [n1, n2]) {
    const knowsAll = () => cluster.core.list().length === 3 && records.list("volume/").length === 3;
    await until("it knows all workloads and volumes", knowsAll);
  }
  await lab.json(n1, "backup offsite set TARGET --every 1m");
  const { offsite, volumeRecords } = n1.running;
  const timeOf = (name: string) => offsite.state()!.volumes.get(volumeRecords.holders(name)[0].id);
  // Holds back the reading of the volume on n1.
  const released = Promise.withResolvers<void>();
  using hook = new DisposableStack();
  const { run } = Restic.prototype;
  hook.defer(() => void (Restic.prototype.run = run));
  hook.defer(released.resolve);
  Restic.prototype.run = async function (args, options) {
    if (options.cwd?.endsWith("/shop_db")) await released.promise;
    return await run.call(this, args, options);
  };

  const asked = lab.cli(n1, "backup offsite backup");
  await until(
    "the other volume has a backup",
    () => timeOf("texts") !== undefined && offsite.state()!.problem !== "",
  );
  assert.deepEqual([timeOf("shop_db"), timeOf("shop_web")], [undefined, undefined]);
  assert.match((await lab.cli(n1, "check")).out, /"shop_db"[^]*continues\s+in\s+the\s+background/);
  const firstMs = timeOf("texts")!;
  lab.clockMs += 60_000;
  await until("it has another backup", () => timeOf("texts")! > firstMs);

  released.resolve();
  await until("the application has a backup", () => {
    lab.clockMs += 60_000;
    return timeOf("shop_db") !== undefined;
  });
  assert.equal(timeOf("shop_web"), timeOf("shop_db"));
  const { code, err } = await asked;
  assert.equal(code, 0, err);
  await lab.json(n1, "backup offsite restore shop_db --as restored");
  assert.equal(await read(n1, "restored"), "first");
});
