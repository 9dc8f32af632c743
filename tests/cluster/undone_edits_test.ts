import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { ABANDONED_MS } from "../../agent/scheduling/apps/app_edits.ts";
import { DELTA_KEPT_MS, MAX_DELTA } from "../../agent/storage/volumes/folder_history.ts";
import { listFolder } from "../../cli/commands/apps/folders/local_folder.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { until } from "../support/until.ts";
import { startMountingNodes } from "./habits/mounting_nodes.ts";
import { write } from "./habits/site.ts";

/** Describes each file of a folder in a line. */
function filesOf(folder: string): string[] {
  return listFolder({ folder }).map(({ path, type, mode, content }) =>
    `${path} ${type} ${mode} ${
      type === "f" ? Deno.readTextFileSync(`${folder}/${path}`).slice(0, 9) : content
    }`
  ).sort();
}

Deno.test("the edits that a deploy sends are a part of it", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2"]);
  const { nodes, nodes: [n1], dir, onCreate } = cluster, cwd = `${dir}/shop`, conf = `${cwd}/conf`;
  const env = { HYPERCORE_API: `127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_TOKEN: "" };
  const cli = async (line: string, { code = 0, token = env.HYPERCORE_TOKEN } = {}) => {
    const result = await runCli(line.split(" "), { env: { ...env, HYPERCORE_TOKEN: token }, cwd });
    assert.equal(result.code, code, result.out + result.err);
    return result.out + result.err;
  };
  const define = (image: string, more = {}) => {
    const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
    const web = { image, healthcheck, volumes: ["./conf:/data"], ...more };
    write(`${cwd}/compose.yaml`, JSON.stringify({ services: { web } }));
  };
  const edit = (folder: string, files: Record<string, string>) =>
    Object.entries(files).forEach(([path, text]) => write(`${folder}/${path}`, text));
  const holder = () =>
    nodes.find(({ name }) => name === n1.running.volumeRecords.holders("shop.conf")[0].nodeName)!;
  const volume = () => `${holder().dataDir}/volumes/shop.conf/data`;
  const read = (...paths: string[]) =>
    paths.map((path) => Deno.readTextFileSync(`${volume()}/${path}`)).join();
  const sweep = (afterMs: number) =>
    Promise.all(nodes.map(({ running }) => running.edits.sweep(Date.now() + afterMs)));
  /** The files at each start of the first image. */
  const starts: string[][] = [], fails = { code: 1 };
  onCreate.set("web:1", ({ source }) => starts.push(filesOf(source!)));
  onCreate.set("web:bad", () => {
    throw new RuntimeError("invalid", "Cannot start");
  });
  [env.HYPERCORE_TOKEN] = (await cli("token create ci --role operate --scope shop --image web")).split("\n");
  edit(conf, { "site": "1", "run": "", "old/a": "1", "kind": "file", "sub/b": "1" });
  Deno.symlinkSync("site", `${conf}/link`);
  define("web:1");
  await cli("up");
  const first = filesOf(conf);

  await step("a failed deploy puts the files back before the old replica starts", async () => {
    for (const path of ["old", "kind", "link"]) Deno.removeSync(`${conf}/${path}`, { recursive: true });
    edit(conf, { "site": "2", "kind/-ä $x": "new" });
    Deno.chmodSync(`${conf}/run`, 0o755);
    define("web:bad");
    assert.match(
      await cli("up --overwrite conf --yes", fails),
      /^\.\/conf of "shop": put back "kind", "link", "old\/a", "run", "site"; deleted "kind\/-ä \$x"$/m,
    );
    await until("the old replica starts", () => starts.length > 1);
    assert.deepEqual(starts[1], first);
  });

  await step("the next deploy sends them again, and edits alone are a revision", async () => {
    define("web:2");
    await cli("up --overwrite conf --yes");
    assert.deepEqual(filesOf(volume()), filesOf(conf));
    edit(conf, { site: "3" });
    await cli("up");
    assert.match(await cli("rollback shop"), /no service is restarted[^]*put back "site"$/m);
    assert.equal(read("site"), "2");
  });

  await step("a rollback crosses revisions in both directions, also after a move", async () => {
    const other = nodes.find((each) => each !== holder())!;
    await cli(`move shop/web --to ${other.name} --min-uptime 0s`, { token: "" });
    await cli("rollback shop 1");
    assert.deepEqual([holder().name, starts.at(-1)], [other.name, first]);
    await cli("rollback shop 4");
    assert.deepEqual(filesOf(volume()), filesOf(conf));
  });

  await step("files that have changed since stay, and no link is followed", async () => {
    edit(conf, { "site": "4", "run": "4", "sub/b": "4", "new/c": "4" });
    await cli("up");
    edit(volume(), { "run": "own", "new/own": "own" });
    Deno.renameSync(`${volume()}/sub`, `${volume()}/moved`);
    Deno.symlinkSync("moved", `${volume()}/sub`);
    assert.match(
      await cli("rollback shop"),
      /put back "site"; deleted "new\/c"; left "run", "sub\/b", which/,
    );
    assert.equal(read("site", "run", "new/own", "moved/b"), "3,own,own,4");
    assert.match(await cli("up"), /: 2 new or edited/);
  });

  await step(
    "a deploy that is refused after sending is undone, also if its client does not ask",
    async () => {
      const { edits } = n1.running, { versions, cancel } = edits;
      const refuse = () => {
        throw new RuntimeError("precondition", "Cannot do that now");
      };
      edits.versions = (...args) => read("site") === "5" ? refuse() : versions.apply(edits, args);
      edit(conf, { site: "5" });
      assert.match(await cli("up", fails), /put back "site"/);
      edits.cancel = refuse;
      assert.match(await cli("up", fails), /the cluster will undo the sent edits/);
      Object.assign(edits, { versions, cancel });
      await sweep(0);
      assert.equal(read("site"), "5");
      await until("they are undone", () => sweep(ABANDONED_MS).then(() => read("site") === "4"));
    },
  );

  await step("earlier files are limited in size and age", async () => {
    const sendLarge = () =>
      Deno.writeFile(`${conf}/large`, randomBytes(MAX_DELTA.bytes)).then(() => cli("up"));
    assert.doesNotMatch(await sendLarge(), /will undo/);
    assert.match(await sendLarge(), /neither a failure nor a rollback will undo/);
    assert.match(await cli("rollback shop"), /left as it is/);
    assert.deepEqual(Deno.readFileSync(`${volume()}/large`), Deno.readFileSync(`${conf}/large`));
    await sweep(DELTA_KEPT_MS + 1);
    await until("none is left", () => n1.running.records.list("folder-delta/").length === 0);
  });
});
