import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { FORMATS, OLDEST_FORMATS } from "../../runtime/lib/formats.ts";
import { lockAgent } from "./agent_lock.ts";
import { checkDataFormat, markDataFormat, readDataFormat } from "./data_format.ts";

function temporaryDirectory() {
  const path = Deno.makeTempDirSync({ prefix: "hc-format-" });
  return { path, [Symbol.dispose]: () => Deno.removeSync(path, { recursive: true }) };
}

Deno.test("a new data directory gets a version, which later builds accept", async () => {
  using dir = temporaryDirectory();
  await markDataFormat(dir.path);
  assert.equal(await readDataFormat(dir.path), `${OLDEST_FORMATS.data}`);
  await checkDataFormat(dir.path);
  await checkDataFormat(dir.path, { oldest: OLDEST_FORMATS.data, newest: FORMATS.data + 1 });
});

Deno.test("the start of an agent does not lower a version that was raised", async () => {
  using dir = temporaryDirectory();
  await markDataFormat(dir.path, FORMATS.data);
  await markDataFormat(dir.path);
  assert.equal(await readDataFormat(dir.path), `${FORMATS.data}`);
});

Deno.test("a data directory of an old, newer or damaged version is refused unchanged", async () => {
  using dir = temporaryDirectory();
  const dataDir = dir.path;
  const paths = {
    dataDir,
    stateDir: `${dataDir}/state`,
    containerdSocket: `${dataDir}/socket`,
    containerdNamespace: "test",
  };
  const newer = /Cannot use the data directory ".*": it has format 99, .*; use a newer build/;
  const old = /reads none before .*with the build that wrote it, .*volume export/;
  const refusals = { "1": old, "2": old, "99": newer, "": /damaged/, "1x": /damaged/ };
  for (const [version, message] of Object.entries(refusals)) {
    await Deno.writeTextFile(`${dataDir}/format`, `${version}\n`);
    await assert.rejects(lockAgent(paths), message);
    await assert.rejects(markDataFormat(dataDir), message);
    for (const command of ["node allow /srv", "node identity rotate --offline", "agent --release-folders"]) {
      assert.match((await runCli([...command.split(" "), "--data-dir", dataDir])).err, message);
    }
    assert.deepEqual([readdirSync(dataDir), await readDataFormat(dataDir)], [["format"], version]);
  }
});
