/** Restores an application in place from an offsite target, with real restic. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes, untilRecordsAgree } from "../../cluster/nodes.ts";
import { startTarget } from "../../support/offsite_targets.ts";

for (const names of [["n1"], ["n1", "n2"]]) {
  Deno.test(`an application on ${names.join(" and ")} is restored from offsite backups`, async () => {
    await using target = await startTarget("folder");
    const nowMs = Date.now();
    await using cluster = await startNodes(names, () => ({ parts: { scheduleClock: () => nowMs } }));
    const { nodes } = cluster;
    const run = async (line: string, expectedCode = 0) => {
      const { code, out, err } = await runCli([
        ...line.split(" "),
        "--api",
        `127.0.0.1:${nodes[0].running.apiAddress.port}`,
      ]);
      assert.equal(code, expectedCode, out + err);
      return out || err;
    };
    for (const { engine } of nodes) engine.onExec = withoutShell();
    const services = names.map((name) => ({
      name,
      template: {
        imageRef: "web:1",
        memory: 64,
        health: { test: ["CMD", "true"] },
        constraints: [`node.name=${name}`],
        mounts: [{ type: "volume" as const, source: `shop_${name}`, target: "/data" }],
      },
    }));
    const deploy = () =>
      Array.fromAsync(clientOf(nodes[0], AppService).deploy({ application: { name: "shop", services } }));
    await deploy();
    const dirs = nodes.map(({ dataDir, name }) => `${dataDir}/volumes/shop_${name}/data`);
    for (const dir of dirs) await Deno.mkdir(dir, { recursive: true });
    const write = (text: string) => dirs.forEach((dir) => Deno.writeTextFileSync(`${dir}/text`, text));
    const assertHas = (text: string) =>
      dirs.forEach((dir) => assert.equal(Deno.readTextFileSync(`${dir}/text`), text));

    await run(`backup offsite set ${target.url}`);
    await untilRecordsAgree(nodes);
    assert.match(
      await run("backup restore shop", 1),
      /no offsite backup .* "hypercore backup offsite backup" makes one/,
    );
    for (const text of ["one", "two"]) {
      write(text);
      await run("backup offsite backup");
    }
    write("three");
    assert.match(await run("backup restore shop"), /kept as shop_n1-[^]*from an offsite backup/);
    assertHas("two");
    const [{ at }] = JSON.parse(await run("backup list shop --offsite --json"));
    await run(`backup restore shop --offsite --at ${at}`);
    assertHas("one");

    await run("remove shop --volumes");
    await untilRecordsAgree(nodes);
    assert.match(await run("backup restore shop"), /shop_n1 on n1 is restored; it had been deleted/);
    assertHas("two");
    write("while down");
    await run("backup offsite backup");

    for (const { engine } of nodes) engine.digests.set("web:2", `sha256:${"2".repeat(64)}`);
    services[0].template.imageRef = "web:2";
    await deploy();
    write("migrated");
    assert.match(
      await run("backup restore shop"),
      /n1 stays stopped: it has the image web:2, but the backup was made with web:1/,
    );
    assertHas("while down");
  });
}
