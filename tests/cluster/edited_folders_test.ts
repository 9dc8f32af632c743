import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { MAX_SUMMARY_BYTES } from "../../cli/commands/apps/folders/edit_plan.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { FolderService } from "../../proto/gen/hypercore/v1/folder_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

async function* stream<T>(messages: T[]): AsyncGenerator<T> {
  yield* messages;
}

function write(dir: string, files: Record<string, string>): void {
  for (const [path, text] of Object.entries(files)) {
    Deno.mkdirSync(dirname(`${dir}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${dir}/${path}`, text);
  }
}

Deno.test("edits of a folder reach its volume, and destroy nothing unasked", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  n2.engine.onExec = withoutShell();
  const project = `${n1.dataDir}/shop`,
    folder = `${project}/site`,
    volume = `${n2.dataDir}/volumes/shop.site/data`;
  const mount = (source: string) => {
    const deploy = { placement: { constraints: ["node.hostname == n2"] } };
    const web = {
      image: "web:1",
      volumes: [`${source}:/site`],
      healthcheck: { test: ["CMD", "true"] },
      deploy,
    };
    write(project, { "compose.yaml": JSON.stringify({ services: { web } }) });
  };
  const deploy = async (...flags: string[]) => {
    const api = `127.0.0.1:${n1.running.apiAddress.port}`;
    const { code, err } = await runCli(["deploy", "-f", `${project}/compose.yaml`, "--api", api, ...flags]);
    assert.equal(code, 0, err);
    return err;
  };
  const read = (...paths: string[]) => paths.map((path) => Deno.readTextFileSync(`${volume}/${path}`)).join();
  mount("./site");
  write(folder, { "conf/a": "1", "rows": "1", "old/b": "1", "run": "" });
  await deploy();
  await until("n1 knows the volume", () => n1.running.volumeRecords.holders("shop.site").length > 0);

  await t.step("edits arrive beside what the service has written", async () => {
    write(volume, { "rows": "written", "conf/own": "own" });
    write(folder, { "conf/a": "2", "new/-ä $x\n": "new", "large": "x".repeat(5 << 20) });
    Deno.chmodSync(`${folder}/run`, 0o755);
    Deno.symlinkSync("conf/a", `${folder}/link`);
    Deno.chmodSync(`${volume}/conf`, 0o700);
    assert.match(await deploy("--dry-run"), /would update volume shop\.site .*: 6 new or edited/);
    assert.equal(read("conf/a"), "1");
    await deploy();
    assert.equal(read("link", "new/-ä $x\n", "rows", "conf/own"), "2,new,written,own");
    assert.deepEqual(["run", "conf"].map((path) => Deno.statSync(`${volume}/${path}`).mode! & 0o777), [
      0o755,
      0o700,
    ]);
    assert.equal(read("large").length, 5 << 20);
    assert.doesNotMatch(await deploy(), /updated volume/);
  });
  await t.step("a deletion and a file that both have changed need --overwrite", async () => {
    Deno.removeSync(`${folder}/old`, { recursive: true });
    Deno.removeSync(`${folder}/conf`, { recursive: true });
    write(folder, { run: "sent" });
    assert.match(await deploy(), /lacks files that were sent earlier/);
    write(folder, { rows: "edited" });
    assert.match(await deploy(), /not sent: .* replaces 1 file \("rows"\) and deletes 2 files/);
    assert.equal(read("rows", "old/b", "run"), "written,1,sent");
    await deploy("--overwrite", folder, "--yes");
    assert.deepEqual([read("rows", "conf/own"), existsSync(`${volume}/old`)], ["edited,own", false]);
  });
  await t.step("the summary of many files is bounded, and one edit sends one file", async () => {
    const names = Array.from(
      { length: Math.ceil(MAX_SUMMARY_BYTES / 250) },
      (_, i) => `many/${String(i).padEnd(250, "x")}`,
    );
    write(folder, Object.fromEntries(names.map((name) => [name, "1"])));
    await deploy();
    assert.ok(n2.running.records.list("sent-folder/")[0].value!.length < MAX_SUMMARY_BYTES);
    write(folder, { [names[0]]: "22" });
    assert.match(await deploy(), /: 1 new or edited, 0 deleted/);
    assert.equal(read(names[0], names[1]), "22,1");
    Deno.removeSync(`${folder}/${names[1]}`);
    for (const text of ["3", "44"]) {
      write(folder, { [names[0]]: text });
      await deploy();
      assert.equal(read(names[0], names[1]), `${text},1`);
    }
  });
  await t.step("an update changes nothing if it is late, incomplete or leaves the volume", async () => {
    const update = (removed: string, count = 4) =>
      clientOf(n1, FolderService).update(
        stream([
          {
            request: {
              case: "start" as const,
              value: { volume: "shop.site", paths: ["rows"], stamp: "earlier" },
            },
          },
          { request: { case: "data" as const, value: new Uint8Array(10_240) } },
          { request: { case: "removed" as const, value: removed } },
          { request: { case: "end" as const, value: true } },
        ].slice(0, count)),
      );
    await assert.rejects(update("rows"), /a service has just written/);
    await assert.rejects(update("rows", 3), /incomplete/);
    await assert.rejects(update("../volume.json"), /must lie within the volume/);
    assert.deepEqual([read("rows"), existsSync(`${volume}/.hypercore-update`)], ["edited", false]);
  });
  await t.step("a subfolder gets no new volume while another one has its data", async () => {
    mount("./site/conf");
    await assert.rejects(deploy(), /has its data in the volume shop\.site /);
  });
});
