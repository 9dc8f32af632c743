import assert from "node:assert/strict";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { DockerSite } from "./docker_site.ts";
import { write } from "../support/write_file.ts";
import { clientOf } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

Deno.test("an undone move from Docker keeps its volumes, and the next one works", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2", "n3"]);
  const [n1, n2] = cluster.nodes;

  for (
    const [kind, flags] of Object.entries({
      covered: ["--backup", "every=1h"],
      mirrored: ["--copies", "2", "--no-in-place"],
    })
  ) {
    await step(`with a ${kind} folder`, async () => {
      await using site = new DockerSite(cluster);
      using writers = new DisposableStack();
      const move = ["up", "--from-docker", "--yes", ...flags];
      const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
      const db = { image: "db:1", healthcheck, volumes: ["data:/data", "./files:/files"] };
      const web = { image: "web:1", healthcheck, depends_on: ["db"] };
      write(`${site.cwd}/compose.yaml`, JSON.stringify({ services: { db, web }, volumes: { data: {} } }));
      write(`${site.cwd}/files/photo`, "photo");
      const dataOf = (volume: string) => `${n1.dataDir}/volumes/${volume}/data`;
      let writer: UnsyncedWriter | undefined;
      cluster.onCreate.set(db.image, ({ id, source }) => {
        writer ??= writers.use(new UnsyncedWriter(n1.engine, { id, path: `${source}/orders` }));
      });

      for (const { engine } of cluster.nodes) engine.images = new Set([db.image]);
      const { code, err } = await site.run(...move);
      assert.equal(code, 1, err);
      const kept = /during the migration\. That data is kept in (.*?);/.exec(err)?.[1].split(", ").sort();
      assert(kept?.length === 2, err);

      for (const { engine } of cluster.nodes) engine.images = undefined;
      write(`${site.dir}/docker/orders`, "taken by Docker");
      const second = await site.run(...move);
      assert.equal(second.code, 0, second.err);
      const name = `${site.name}_data`;
      await assert.rejects(clientOf(n2, VolumeService).setAside({ name }), /workload \S+ uses it/);
      assert.equal(Deno.readTextFileSync(`${dataOf(name)}/orders`), "taken by Docker");
      const [files, data] = kept;
      writer!.assertKeptAt(`${dataOf(data)}/orders`);
      assert.match((await site.ok("volume", "export", files)).out, /photo/);
      for (const each of kept) await site.ok("volume", "remove", each);
      if (kind !== "covered") return;

      // As if the agent had died after it renamed a volume to set it aside.
      await site.ok("down");
      const renamed = `${name}-20300101-000000`;
      Deno.renameSync(`${n1.dataDir}/volumes/${name}`, `${n1.dataDir}/volumes/${renamed}`);
      assert.equal((await clientOf(n1, VolumeService).setAside({ name })).keptAs, renamed);
      assert.deepEqual(n1.running.volumeRecords.holders(name), []);
    });

    await step(`with a ${kind} folder, after the last record was not stored`, async () => {
      await using site = new DockerSite(cluster);
      const move = ["up", "--from-docker", "--yes", ...flags];
      const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
      const db = { image: `${site.name}:1`, healthcheck, volumes: ["data:/data", "./files:/files"] };
      write(`${site.cwd}/compose.yaml`, JSON.stringify({ services: { db }, volumes: { data: {} } }));
      const rowsAtStart: string[] = [];
      cluster.onCreate.set(
        db.image,
        ({ source }) => rowsAtStart.push(Deno.readTextFileSync(`${source}/rows`)),
      );
      write(`${site.cwd}/files/photo`, "before");
      const { records } = n1.running;
      const put = records.put.bind(records);
      {
        using _restore = { [Symbol.dispose]: () => void (records.put = put) };
        records.put = (key, ...rest) =>
          key === `app/${site.name}` ? Promise.reject(new Error("the agent has died")) : put(key, ...rest);
        assert.equal((await site.run(...move)).code, 1);
      }

      const marker = "written by Docker afterwards";
      write(`${site.dir}/docker/rows`, marker);
      write(`${site.cwd}/files/photo`, marker);
      const second = await site.run(...move);
      assert.equal(second.code, 0, second.err);
      const copy = n1.running.volumeRecords.holders().find(({ name }) => name.startsWith(`${site.name}.`))!;
      const photo = `${n1.dataDir}/volumes/${copy.name}/data/${kind === "covered" ? "files/" : ""}photo`;
      assert.equal(Deno.readTextFileSync(photo), marker);
      assert.deepEqual(rowsAtStart, [marker]);
    });
  }
});
