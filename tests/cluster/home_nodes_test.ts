import assert from "node:assert/strict";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { create, toBinary } from "@bufbuild/protobuf";
import { OFFSITE_SETTINGS } from "../../agent/storage/backups/backup_records.ts";
import { releaseManagedDirectories } from "../../agent/storage/managed_directories/whole_node.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { OffsiteSettingsSchema } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { ManagedDirectoryStore } from "../../runtime/managed_directories/store.ts";
import { until } from "../support/until.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { clientOf, untilRecordsAgree } from "./nodes.ts";

const HEALTH = 'healthcheck: { test: [CMD, "true"], start_interval: 100ms }';
const COMPOSE = `name: blog
services: { web: { image: "web:1", ${HEALTH}, volumes: ["./data:/data", "cache:/cache"] } }
volumes: { cache: }`;

function write(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}

Deno.test("checkout gives a project another home", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes, nodes: [n1, n2], onCreate } = stack.use(await startMountingNodes(["n1", "n2"]));
  for (const { dataDir } of nodes) {
    stack.defer(async () => void await Array.fromAsync(releaseManagedDirectories(dataDir)));
  }
  let files: Record<string, string> = {};
  const cli = async (line: string, { node = n1, at = ".", code = 0, answer = "" } = {}) => {
    const { running, dataDir } = node;
    const world = {
      env: {
        HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`,
        HYPERCORE_DATA_DIR: dataDir,
        HOME: `${dir}/home`,
      },
      files: { ...files, [`${dataDir}/token`]: "root" },
      cwd: `${dir}/${at}`,
      ...answer && { terminal: true, stdin: new Blob([answer]).stream() },
    };
    const { out, err, ...result } = await runCli(line.split(" "), world);
    files = world.files;
    assert.equal(result.code, code, out + err);
    await untilRecordsAgree(nodes);
    return out + err;
  };
  const read = (path: string) => readFileSync(`${dir}/${path}`, "utf8");
  const primaries = () => n1.running.volumeRecords.holders().map(({ nodeName }) => nodeName).join();
  /** What each container has found at its start. */
  const found: string[] = [];
  onCreate.set("web:1", ({ source }) => found.push(readFileSync(`${source}/rows`, "utf8")));
  write(`${dir}/first/compose.yaml`, COMPOSE);
  write(`${dir}/first/data/rows`, "1");
  await cli("up -d", { at: "first" });

  await step("check, drain and offsite status name a plain path, and up offers --backup", async () => {
    assert.match(
      await cli("check blog", { code: 2 }),
      /first\/data has no mirror and no backup[^]*up --backup/,
    );
    assert.match(
      await cli("node drain n1", { code: 1 }),
      /first\/data is unprotected.*up --copies 2/,
    );
    await cli("node uncordon n1");
    const target = create(OffsiteSettingsSchema, {
      target: { url: "/offsite" },
      everySeconds: 3_600,
      setAtMs: BigInt(Date.now()),
    });
    await n1.running.records.put(OFFSITE_SETTINGS, toBinary(OffsiteSettingsSchema, target), {
      isSecret: true,
    });
    assert.match(await cli("backup offsite status", { code: 1 }), /do not include \S+first\/data of blog/);
    await cli("up -d --exclude-folder data", { at: "first" });
    await cli("backup offsite status");
    await cli("up -d --include-folder data", { at: "first" });
    write(
      `${dir}/wiki/compose.yaml`,
      `services: { web: { image: "wiki:1", ${HEALTH}, volumes: ["./pages:/pages"] } }`,
    );
    assert.match(
      await cli("up -d", { at: "wiki", answer: "n\n" }),
      /do not include \S+pages. Add --backup every=1h\?/,
    );
    await cli("down", { at: "wiki" });
    await cli("backup offsite remove");
  });

  await step("a plain project names its data, and does not start without it", async () => {
    assert.match(await cli("checkout blog"), /home stays (\S+first) on n1.*"hypercore checkout blog \1"/);
    assert.match(
      await cli("checkout blog", { node: n2, at: "wiki", answer: "n\n" }),
      /This is only a copy[^]*Make \S+first on n2 its home\?/,
    );
    assert.match(
      await cli("checkout blog second", { node: n2 }),
      /missing: \S+second\/data, whose files are at n1:\S+first\/data/,
    );
    assert.match(await cli("up -d", { at: "first", code: 1 }), /its project directory is \S+second on n2/);
    assert.match(await cli("-p second up -d --yes", { node: n2, at: "second", code: 1 }), /-p blog/);
    write(`${dir}/second/data/.gitkeep`, "");
    assert.match(
      await cli("up -d --yes", { node: n2, at: "second", code: 1 }),
      /does not have the files .*web:\/data=switch/,
    );
    await cli("down blog");
    write(`${dir}/second/data/rows`, "2");
    assert.match(await cli("up -d --yes", { node: n2, at: "second", code: 1 }), /may be older than n1:/);
    await cli("up -d --mount-data web:/data=switch", { node: n2, at: "second" });
    assert.deepEqual([found, primaries()], [["1", "2"], "n2"]);
  });

  await step("a covered one waits for a restore, and a stopped service stays stopped", async () => {
    await cli("up -d --yes --backup every=1h", { node: n2, at: "second" });
    await cli("stop blog");
    assert.match(
      await cli("checkout blog first", { code: 1 }),
      /it is not empty, and mounting .* would hide its contents/,
    );
    const { homes } = n1.running.volumeRecords;
    const publish = homes.publish.bind(homes);
    const locked = Promise.withResolvers<void>();
    homes.publish = (...args) => locked.promise.then(() => publish(...args));
    const moving = cli("checkout blog third");
    await until("root has asked", async () => (await new ManagedDirectoryStore(n1.dataDir).list()).length);
    {
      const lock = await n1.running.placement.locks.take("app/blog", "a restore").finally(locked.resolve);
      assert(lock.kind === "granted");
      await using _locked = { [Symbol.asyncDispose]: () => lock.release() };
      await until("the return waits", () => homes.nodeOf("blog")!.groups.at(0)?.awaited.includes("restore"));
      assert.match(
        await cli("apps blog"),
        /its files are on n2, and come back after its deploy or restore has finished/,
      );
    }
    await moving;
    assert.deepEqual([read("third/data/rows"), primaries()], ["2", "n1,n1"]);
    assert.throws(() => read("second/data/rows"), /ENOTCONN/);
    assert.match(await cli("apps blog"), /blog: stopped\n[^]*third on n1 has the live files/);
    await cli("up -d", { at: "third" });
  });

  await step("restore asks, and is refused while another workload uses the folder", async () => {
    assert.match(
      await cli("backup restore blog", { answer: "n\n", code: 1 }),
      /all files in \S+third go back[^]*Replace these files\?/,
    );
    write(
      `${dir}/stats/compose.yaml`,
      `services: { web: { image: "stats:1", ${HEALTH}, volumes: ["${dir}/third/data:/in:ro"] } }`,
    );
    await cli("up -d --yes", { at: "stats" });
    assert.match(
      await cli("backup restore blog --yes", { code: 1 }),
      /stats uses \S+third too.*hypercore stop stats/,
    );
    await cli("down", { at: "stats" });
  });

  await step("neither the home nor its volume can be removed, also after down", async () => {
    const said = await cli("down", { at: "third" });
    assert.match(said, /^kept the managed directory \S+third with its files$/m);
    assert.deepEqual(said.match(/volume remove .*/g), ["volume remove blog_cache"]);
    assert.match(await cli(`volume remove ${dir}/third`, { code: 1 }), /--to-docker/);
    assert.match(
      await cli("node remove n1 --yes", { code: 1 }),
      /blog has managed directories on this node \(\S+third\)/,
    );
  });

  await step("without their application, the volumes stay together", async () => {
    await cli("checkout blog fourth", { node: n2 });
    assert.deepEqual(
      [read("fourth/data/rows"), primaries(), existsSync(`${dir}/second`)],
      ["2", "n2,n2", false],
    );
    await cli("up -d", { node: n2, at: "fourth" });
    assert.equal(found.at(-1), "2");
  });

  await step("--backup lasts as long as the volumes, or until it is turned off", async () => {
    const interval = async (application: string) =>
      (await clientOf(n1, AppService).getProtection({ application })).backup?.everySeconds;
    assert.equal(await interval("blog"), 3_600);
    for (const line of ["up -d --backup off", "down"]) await cli(line, { node: n2, at: "fourth" });
    assert.equal(await interval("blog"), undefined);
    write(
      `${dir}/queue/compose.yaml`,
      `services: { web: { image: "queue:1", ${HEALTH}, volumes: [/jobs] } }`,
    );
    for (const line of ["up -d --backup every=1h", "down -v"]) await cli(line, { at: "queue" });
    assert.equal(await interval("queue"), undefined);
  });
});
