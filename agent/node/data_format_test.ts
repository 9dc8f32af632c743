import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { FORMATS } from "../../runtime/lib/formats.ts";
import { lockAgent } from "./agent_lock.ts";
import { checkDataFormat, markDataFormat, readDataFormat } from "./data_format.ts";

function temporaryDirectory() {
  const path = Deno.makeTempDirSync({ prefix: "hc-format-" });
  return { path, [Symbol.dispose]: () => Deno.removeSync(path, { recursive: true }) };
}

Deno.test("a new data directory gets a version, which later builds accept", async () => {
  using dir = temporaryDirectory();
  await markDataFormat(dir.path);
  assert.equal(await readDataFormat(dir.path), `${FORMATS.data}`);
  await checkDataFormat(dir.path);
  await checkDataFormat(dir.path, FORMATS.data + 1);
});

Deno.test("a data directory of 0.2.0 is not changed until the operator converts it", async () => {
  using dir = temporaryDirectory();
  const dataDir = dir.path, cli = (line: string) => runCli([...line.split(" "), "--data-dir", dataDir]);
  const convert =
    `agent --convert-data --state-dir ${dataDir}/state --containerd-ns ${crypto.randomUUID()} ` +
    `--containerd-socket ${dataDir}/absent/socket`;
  assert.match((await cli(convert)).err, /no agent has used it/);
  await Deno.writeTextFile(`${dataDir}/format`, "1\n");
  for (const command of ["node allow /srv", "identity rotate --offline"]) {
    assert.match(
      (await cli(command)).err,
      /stops the applications and all agents first, and has no way back/,
    );
  }
  assert.deepEqual([readdirSync(dataDir), await readDataFormat(dataDir)], [["format"], "1"]);
  assert.match((await cli(convert)).out, /is converted/);
  assert.match((await cli(convert)).out, /was converted before/);
  assert.equal(await readDataFormat(dataDir), `${FORMATS.data}`);
});

Deno.test("a data directory of a newer or damaged version is refused, and not changed", async () => {
  using dir = temporaryDirectory();
  const dataDir = dir.path;
  const paths = {
    dataDir,
    stateDir: `${dataDir}/state`,
    containerdSocket: `${dataDir}/socket`,
    containerdNamespace: "test",
  };
  const newer = /Cannot use the data directory ".*": it has format 99, .*; use a newer build/;
  for (const [version, message] of [["99", newer], ["", /damaged/], ["1x", /damaged/]] as const) {
    await Deno.writeTextFile(`${dataDir}/format`, `${version}\n`);
    await assert.rejects(lockAgent(paths), message);
    await assert.rejects(markDataFormat(dataDir), message);
    for (const command of ["node allow /srv", "identity rotate --offline"]) {
      assert.match((await runCli([...command.split(" "), "--data-dir", dataDir])).err, message);
    }
    assert.deepEqual([readdirSync(dataDir), await readDataFormat(dataDir)], [["format"], version]);
  }
});
