import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const VOLUME = "blog.data";

Deno.test("the volumes of a group follow the home of their application", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { nodes, nodes: [n1] } = stack.use(await startNodes(["n1", "n2"]));
  for (const { engine, running } of nodes) {
    engine.onExec = withoutShell();
    // These nodes mount nothing, so they must not withdraw a home for lack of root's consent.
    running.volumeRecords.homes.published = () => [];
  }
  const cli = async (line: string, code = 0) => {
    const result = await runCli(line.split(" "), {
      env: { HYPERCORE_API: `127.0.0.1:${n1.running.apiAddress.port}` },
    });
    assert.equal(result.code, code, result.out + result.err);
    await untilRecordsAgree(nodes);
    return result.out + result.err;
  };
  const holds = (node: TestNode) =>
    n1.running.volumeRecords.holders().every(({ nodeName }) => nodeName === node.name);
  const other = () => nodes.find((node) => !holds(node))!;
  const makeHome = async ({ name, running }: TestNode) => {
    const folders = [{ path: "/srv/blog/data", volume: VOLUME, original: "/srv/aside" }];
    await running.volumeRecords.homes.publish("blog", { node: name, askedAtMs: Date.now(), folders });
    await untilRecordsAgree(nodes);
  };
  const group = () => n1.running.volumeRecords.homes.of("blog")!.groups.at(0);
  const untilHome = (node: TestNode) =>
    until(`all volumes are on ${node.name}`, () => holds(node) && group()?.arrivedAtMs);
  const web = {
    image: "web:1",
    healthcheck: { test: ["CMD", "true"], start_interval: "1s" },
    volumes: ["./data:/data", "cache:/cache"],
  };
  Deno.writeTextFileSync(
    `${dir}/compose.yaml`,
    JSON.stringify({ services: { web }, volumes: { cache: {} } }),
  );
  const up = `up -f ${dir}/compose.yaml -p blog --yes`;
  await cli(up);
  // A real engine does that at the first mount.
  for (const name of [VOLUME, "blog_cache"]) {
    Deno.mkdirSync(`${nodes.find(holds)!.dataDir}/volumes/${name}/data`, { recursive: true });
  }

  const liveFiles = () => readdirSync(`${nodes.find(holds)!.dataDir}/volumes/${VOLUME}/data`);
  Deno.mkdirSync(`${dir}/data`);
  for (const name of ["first", "second"]) {
    Deno.writeTextFileSync(`${dir}/data/${name}`, "");
    await cli(up);
  }

  await step("they wait for a restore, and a stopped service stays stopped", async () => {
    await cli("stop blog");
    const home = other();
    {
      const lock = await n1.running.placement.locks.take("app/blog", "a restore");
      assert(lock.kind === "granted");
      await using _locked = { [Symbol.asyncDispose]: () => lock.release() };
      await makeHome(home);
      await until("the return waits", () => group()?.awaited.includes("restore"));
      assert.match(
        await cli("apps blog"),
        /is unavailable: its files are on n\d, and return after its deploy or restore has ended/,
      );
    }
    await untilHome(home);
    assert.match(
      await cli("apps blog"),
      /blog: stopped\n.* has the live files; the original .* is \/srv\/aside/,
    );
    await cli("start blog");
  });

  await step("neither another checkout nor a rollback changes a folder in place", async () => {
    Deno.writeTextFileSync(`${dir}/data/stale`, "");
    for (const _deploy of [1, 2]) {
      assert.match(await cli(up), /data is not sent, because its live files are at \/srv\/blog\/data on n\d/);
    }
    assert.match(await cli("rollback blog 2"), /left as it is, because it is in place/);
    assert.deepEqual(liveFiles().sort(), ["first", "second"]);
  });

  await step("neither the home nor its volume can be removed, also after down", async () => {
    await cli("remove blog");
    assert.match(
      await cli(`volume remove ${VOLUME}`, 1),
      /covered folder \/srv\/blog\/data .*--to-docker/,
    );
    assert.match(
      await cli(`node remove ${nodes.find(holds)!.name} --yes`, 1),
      /blog has \/srv\/blog\/data in place/,
    );
  });

  await step("without their application they stay together", async () => {
    const home = other();
    await makeHome(home);
    await untilHome(home);
    await cli(up);
  });
});
