/** Tests where and when services with network shares run. The nodes' container engines are fakes, which mount nothing. */
import assert from "node:assert/strict";
import { dockerVolume } from "../../../cli/commands/apps/docker_engine/testing.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import type { ContainerSpec } from "../../../runtime/engine.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { isolate, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";
import { until } from "../../support/until.ts";
import { write } from "../../support/write_file.ts";

const HEALTHY = { healthcheck: { test: ["CMD", "true"], start_interval: "1s" } };
const OPTIONS = { type: "cifs", device: "//nas/media", o: "username=anna,password=kettle" };

Deno.test("services with shares in a cluster", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const options = () => ({ isEnrolled: true, cluster: { key: new Uint8Array(32).fill(1) } });
  const { nodes } = stack.use(await startNodes(["n1", "n2", "n3"], options));
  let [via] = nodes;
  const created: { node: TestNode; spec: ContainerSpec }[] = [];
  const nodesOf = async (service: string) => {
    const running = await Promise.all(nodes.map(async (node) => {
      const ids = (await node.engine.list()).filter(({ status }) => status === "running").map(({ id }) => id);
      return created.filter((each) =>
        each.node === node && ids.includes(each.spec.id) && each.spec.image.includes(service)
      );
    }));
    return [...new Set(running.flat().map(({ node }) => node))];
  };
  let overlaps = 0;
  for (const node of nodes) {
    const { engine } = node, create = engine.create.bind(engine);
    engine.onExec = withoutShell();
    engine.create = async (spec, options) => {
      if (spec.image.includes("writer")) overlaps += (await nodesOf("writer")).length;
      created.push({ node, spec });
      return await create(spec, options);
    };
  }
  const cli = async (line: string, { code = 0, PATH = "" } = {}) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${via.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: via.dataDir,
      HOME: dir,
      PATH,
    };
    const files = { [`${via.dataDir}/token`]: "root" };
    const result = await runCli(line.split(" "), { env, files, cwd: dir });
    assert.equal(result.code, code, result.out + result.err);
    assert.doesNotMatch(result.out + result.err, /kettle/);
    return result.out + result.err;
  };
  const writeMedia = (version: number) => {
    const service = (image: string, mount: string) => ({ ...HEALTHY, image, volumes: [mount] });
    const services = {
      writer: service(`writer:${version}`, "films:/films"),
      reader: service("reader:1", "films:/films:ro"),
      sharer: { ...service("sharer:1", "films:/films"), "x-hypercore": { shared_folders: ["films"] } },
    };
    write(
      `${dir}/compose.yaml`,
      JSON.stringify({ name: "media", services, volumes: { films: { driver_opts: OPTIONS } } }),
    );
  };

  await step("an external share of Docker stays a share without Docker, also after down", async () => {
    const services = { web: { ...HEALTHY, image: "web:1", volumes: ["films:/films"] } };
    write(
      `${dir}/compose.yaml`,
      JSON.stringify({ name: "site", services, volumes: { films: { external: true } } }),
    );
    const volumes = JSON.stringify([dockerVolume("films", { Options: OPTIONS })]);
    write(
      `${dir}/bin/docker`,
      `#!/bin/sh\ncase "$*" in "volume inspect"*) echo '${volumes}' ;; *inspect*) echo [] ;; esac`,
    );
    Deno.chmodSync(`${dir}/bin/docker`, 0o755);
    assert.match(await cli("up -d --yes", { PATH: `${dir}/bin` }), /without a user namespace/);
    await cli("up -d --yes");
    assert.equal(created.length, 1);
    await cli("-p site down -v --yes");
    await cli("up -d --yes");
    assert.equal(created.length, 2);
    for (const { spec: { mounts, files } } of created) {
      assert.deepEqual(mounts, [{
        type: "share",
        source: "cifs://nas/media",
        target: "/films",
        isReadOnly: false,
      }]);
      assert.equal(new TextDecoder().decode(files![0].data), OPTIONS.o);
    }
    assert.doesNotMatch(await cli("volume list"), /films/);
    assert.match(await cli("backup site", { code: 1 }), /backups leave out cifs:\/\/nas\/media/);
    await cli("remove site --purge --yes");
  });

  await step("an update and a move stop the writer first", async () => {
    writeMedia(1);
    const plan = await cli("up -d --yes");
    assert.deepEqual(plan.match(/\w+(?= writes to a share)/g), ["writer"]);
    writeMedia(2);
    await cli("up -d --yes");
    const [before] = await nodesOf("writer");
    await cli("move media/writer --min-uptime 0s");
    assert.notDeepEqual(await nodesOf("writer"), [before]);
    assert.equal(overlaps, 0);
    assert.match(
      (await runCli(["check"], { env: { HYPERCORE_API: `127.0.0.1:${via.running.apiAddress.port}` } })).out,
      /writes to the share cifs:\/\/nas\/media/,
    );
  });

  await step("the writer fails over only after node lost, and the other services at once", async () => {
    const [failed] = await nodesOf("writer");
    const others = nodes.filter((node) => node !== failed);
    for (const service of ["reader", "sharer"]) {
      if (!(await nodesOf(service)).includes(failed)) {
        await cli(`move media/${service} --to ${failed.name} --min-uptime 0s`);
      }
    }
    await untilRecordsAgree(nodes);
    [via] = others;
    isolate(failed, others);
    const runsElsewhere = async (service: string) => (await nodesOf(service)).some((node) => node !== failed);
    await until(
      "the others fail over",
      async () => await runsElsewhere("reader") && await runsElsewhere("sharer"),
      120_000,
    );
    writeMedia(3);
    assert.match(await cli("up -d --yes", { code: 1 }), /may still be writing to its share .*node lost/);
    assert.equal(await runsElsewhere("writer"), false);
    await cli(`node lost ${failed.name} --yes`);
    await until("the writer fails over", () => runsElsewhere("writer"), 120_000);
  });
});
