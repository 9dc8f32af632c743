/** Continues an unfinished recovery, with real restic. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { startTarget } from "../../support/offsite_targets.ts";
import { startNodes, type TestNode } from "../../cluster/nodes.ts";

function cli(node: TestNode, line: string, stdin = ""): ReturnType<typeof runCli> {
  const api = `127.0.0.1:${node.running.apiAddress.port}`;
  return runCli([...line.split(" "), "--api", api], { stdin: new Blob([stdin]).stream() });
}

async function ok(node: TestNode, line: string, stdin?: string): Promise<string> {
  const { code, out, err } = await cli(node, line, stdin);
  assert.equal(code, 0, err + out);
  return out;
}

Deno.test("a continued recovery brings back no volume or workload that was removed meanwhile", async () => {
  await using target = await startTarget("folder");
  await using lost = await startNodes(["old"]);
  const [old] = lost.nodes;
  old.engine.onExec = withoutShell();
  for (const name of ["kept", "gone"]) {
    await ok(old, `spawn --image web:1 --name ${name} --restart always -v ${name}:/data`);
    await Deno.mkdir(`${old.dataDir}/volumes/${name}/data`, { recursive: true });
  }
  const key = await ok(old, `backup offsite set ${target.url}`);
  await ok(old, "backup offsite backup");

  await using cluster = await startNodes(["fresh"]);
  const [fresh] = cluster.nodes;
  const { records } = fresh.running;
  const volumes = async () =>
    JSON.parse(await ok(fresh, "volume list --json")).map(({ name }: { name: string }) => name).sort();
  const recover = `backup recover ${target.url} --read-only --yes`;
  // Fail the last step of the recovery, which removes the record that marks it as unfinished.
  const remove = records.remove.bind(records);
  records.remove = (key, ...rest) =>
    key.includes("recovery") ? Promise.reject(new Error("the disk has failed")) : remove(key, ...rest);
  assert.match((await cli(fresh, recover, key)).err, /Run the command again to continue/);
  records.remove = remove;
  assert.deepEqual(await volumes(), ["gone", "kept"]);

  await ok(fresh, "stop gone");
  await ok(fresh, "volume remove gone");
  const { code, out, err } = await cli(fresh, recover, key);
  assert.equal(code, 0, err);
  assert.match(out + err, /volume "gone" is not restored again/);
  assert.deepEqual(await volumes(), ["kept"]);
  assert.equal((await fresh.engine.list()).length, 1);
});
