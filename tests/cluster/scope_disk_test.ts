import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { packFiles } from "../../runtime/volumes/file_tools.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const MIB = 1 << 20;

const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });

Deno.test("a scope cannot fill a disk", async (t) => {
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { token: ROOT } }));
  const [n1, n2] = cluster.nodes;
  const measured = new Map<string, number>();
  for (const { engine } of cluster.nodes) {
    engine.diskTotal = { bytes: 2_000 * MIB, inodes: 2 ** 26 };
    const measure = engine.diskUsage.bind(engine);
    engine.diskUsage = async (id) => {
      const usage = await measure(id);
      measured.set(id, usage.layer.bytes);
      return usage;
    };
  }
  const cli = async (line: string) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_TOKEN: ROOT };
    return (await runCli(line.split(" "), { env })).out.trim();
  };
  const tenant = (name: string, flags = "") =>
    cli(`token create ${name} --role operate --scope ${name}-* --image web --data${flags}`);
  const usedMib = async (token: string) =>
    Math.floor(Number((await clientOf(n1, TokenService).show({}, as(token))).used!.diskBytes) / MIB);
  const spawn = async (name: string, node: TestNode, fields = {}) => {
    const request = { name, imageRef: "web:1", node: node === n1 ? "n1" : "n2", ...fields };
    const { id } = await clientOf(node, ClusterService).spawn(request, as(ROOT));
    const state = async () => (await clientOf(node, WorkloadService).inspect({ id }, as(ROOT))).workload!;
    await until(`${name} is measured`, () => measured.has(id));
    return {
      state,
      async store(mib: number) {
        node.engine.diskUsages.set(id, { layer: { bytes: mib * MIB, inodes: 1 } });
        await until(`${name} has ${mib} MiB`, () => measured.get(id) === mib * MIB);
      },
      stopped: () => until(`${name} is stopped`, async () => (await state()).status === "failed"),
      async remove() {
        await cli(`stop ${id}`);
        node.engine.diskUsages.delete(id);
      },
    };
  };

  await t.step(
    "a tenant that takes the disk at once is stopped, and its neighbor can still write",
    async () => {
      await tenant("big");
      const [db, idle, hog] = await Promise.all(["db", "big-idle", "big-hog"].map((name) => spawn(name, n1)));
      await hog.store(1_300);
      assert.match(
        await cli("check"),
        /1300 of its 1500 MiB of disk space for the scope "big-\*" are in use/,
      );
      assert.equal((await hog.state()).status, "running");
      await hog.store(1_880);
      await hog.stopped();
      assert.match(
        (await hog.state()).reason,
        /the scope "big-\*" stores 1\.\d GiB, and may use only half of what others have left/,
      );
      await db.store(70);
      await until("the node has judged that", async () => /1880 of its 1430 MiB/.test(await cli("check")));
      assert.equal((await idle.state()).status, "running");
      await hog.remove();
      assert.equal((await db.state()).status, "running");
    },
  );

  await t.step("a limit covers the files and unused volumes of all nodes", async () => {
    const acme = await tenant("acme", " --disk 100m");
    const dir = await Deno.makeTempDir();
    await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
    await Deno.writeFile(`${dir}/rows`, new Uint8Array(8 * MIB).fill(1));
    async function* archive(name: string) {
      yield { request: { case: "start" as const, value: { name } } };
      for await (const value of packFiles(dir, new AbortController().signal)) {
        yield { request: { case: "data" as const, value } };
      }
      yield { request: { case: "end" as const, value: true } };
    }
    await clientOf(n2, VolumeService).import(archive("acme-old_data"), as(acme));
    const far = await spawn("acme-far", n2, { diskBytes: BigInt(64 * MIB) });
    await until("the volume and the disk count", async () => await usedMib(acme) === 72);
    await assert.rejects(spawn("acme-disk", n1, { diskBytes: BigInt(64 * MIB) }), {
      code: Code.ResourceExhausted,
      message:
        /its disk \(--disk\) does not fit: the scope "acme-\*" stores 72\.0 MiB, and its disk limit is 100/,
    });
    const near = await spawn("acme-near", n1);
    await near.store(40);
    await near.stopped();
    await assert.rejects(
      clientOf(n1, VolumeService).import(archive("acme-new_data"), as(acme)),
      /its disk limit/,
    );

    const again = await spawn("acme-again", n1);
    await again.store(600);
    await again.stopped();
    await assert.rejects(spawn("acme-third", n1), /its scope has grown again after a stop/);
    await again.remove();
    await spawn("acme-third", n1);
    assert.equal((await far.state()).status, "running");
  });

  await t.step("check names the scopes that nothing limits", async () => {
    await tenant("team", " --disk none");
    assert.match(
      await cli("check"),
      /these scopes have no disk limit: "team-\*"\..* --scope 'team-\*' --disk SIZE/s,
    );
  });
});
