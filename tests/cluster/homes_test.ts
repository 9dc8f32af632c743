import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { writeTar } from "../support/tar.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";
import { PlaceStore } from "../../runtime/places/place_store.ts";
import { PlaceService } from "../../proto/gen/hypercore/v1/place_pb.ts";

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

  await step("an import brings no setuid file to a volume that is in place on another node", async () => {
    const { homes } = nodes[1].running.volumeRecords, name = "wiki.data";
    await homes.publish("wiki", { node: "n2", askedAtMs: 1, folders: [{ path: "/srv/wiki", volume: name }] });
    await untilRecordsAgree(nodes);
    async function* messages() {
      yield { request: { case: "start", value: { name, node: "n1" } } } as const;
      yield { request: { case: "data", value: writeTar({ tool: { content: "", mode: 0o4755 } }) } } as const;
      yield { request: { case: "end", value: true } } as const;
    }
    await clientOf(n1, VolumeService).import(messages());
    assert.equal(Deno.statSync(`${n1.dataDir}/volumes/${name}/data/tool`).mode! & 0o7777, 0o755);
    await homes.withdraw("wiki");
    await untilRecordsAgree(nodes);
    await cli(`volume remove ${name}`);
  });

  await step("other nodes ask for the setuid filter as soon as root has consented", async () => {
    const store = new PlaceStore(n1.dataDir), id = store.idOf("/srv/new"), application = "new";
    using _lock = await store.lock(id);
    await store.put({ id, application, path: "/srv/new", volume: "fresh", subpath: "", askedAtMs: 1 });
    await clientOf(n1, PlaceService).settle({ application });
    await cli("spawn --image web:1 --name first --node n2 --volume fresh:/data");
    Deno.statSync(`${nodes[1].dataDir}/volumes/fresh/in-place`);
    await store.remove(id);
    await clientOf(n1, PlaceService).settle({ application });
    assert.ok(!n1.running.volumeRecords.homes.isConsented("fresh"));
    await cli("stop first");
    await cli("volume remove fresh");
  });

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
      /in place at \/srv\/blog\/data .*--no-in-place.*--to-docker/,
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
