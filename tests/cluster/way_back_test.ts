import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { shell } from "../../runtime/places/testing.ts";
import { startMountingNodes } from "./habits/mounting_nodes.ts";
import { write } from "./habits/site.ts";
import { untilRecordsAgree } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

Deno.test("down --to-docker writes plain folders and files, also without Docker", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2"]);
  const { dir, nodes: [{ running, dataDir, engine }] } = cluster;

  /** Deploys a project on a node. Returns a shell in its folder, in which $1 is what the service has at /data. */
  async function deploy(name: string, { volumes, node = "n1" }: { volumes: string[]; node?: string }) {
    const cwd = `${dir}/${name}`,
      env = { HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`, HYPERCORE_DATA_DIR: dataDir, HOME: dir };
    const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
    const db = {
      image: `${name}:1`,
      volumes,
      healthcheck,
      deploy: { placement: { constraints: [`node.hostname == ${node}`] } },
    };
    write(`${cwd}/compose.yaml`, JSON.stringify({ services: { db } }));
    for (const path of ["data/rows", "Caddyfile"]) write(`${cwd}/${path}`, "old\n");
    let live = "";
    cluster.onCreate.set(db.image, ({ source }) => live = source!);
    const cli = async (line: string, code = 0) => {
      const result = await runCli(line.split(" "), { env, cwd, files: { [`${dataDir}/token`]: "root" } });
      assert.equal(result.code, code, result.err);
      await untilRecordsAgree(cluster.nodes);
      return result.err;
    };
    await cli("up --yes");
    return { cli, cwd, live, sh: (script: string) => shell(`cd "$2"; ${script}`, live, cwd) };
  }

  for (const node of ["n1", "n2"]) {
    await step(`from ${node}, it keeps what it replaces, and leaves no setuid file or device`, async () => {
      const { cli, cwd, live, sh } = await deploy(`on-${node}`, {
        volumes: ["./data:/data", "./Caddyfile:/Caddyfile"],
        node,
      });
      await sh(
        `cd "$1"; echo new | tee rows >../Caddyfile/Caddyfile; chmod 6755 rows; mknod null c 1 3; ln -s /etc link`,
      );
      const { engine } = cluster.nodes.find(({ name }) => name === node)!;
      using writer = await UnsyncedWriter.start(engine, { image: `on-${node}:1`, path: `${live}/.log` });
      const [, kept] = /data is kept at (.*)/.exec(await cli("down --to-docker --yes"))!;
      writer.assertKeptAt(`${cwd}/data/.log`);
      assert.equal(
        await sh(`cat data/rows Caddyfile ${kept}/rows; stat -c '%n %A' data/*`),
        "new\nnew\nold\ndata/link lrwxrwxrwx\ndata/rows -rwxr-xr-x",
      );
      assert.match(await cli("up --yes", 1), /its volumes here are outdated/);
    });
  }

  await step("a link in the place of a file is refused, and the service goes on", async () => {
    const { cli, sh } = await deploy("linked", { volumes: ["./Caddyfile:/data"] }),
      before = await engine.list();
    await sh('ln -sf /etc/hostname "$1"');
    assert.match(await cli("down --to-docker", 1), /has no such file/);
    assert.deepEqual([await sh("cat Caddyfile"), await engine.list()], ["old", before]);
  });

  await step("a disk of its own needs the room, and stays mounted", async () => {
    const { cli, sh } = await deploy("disk", { volumes: ["./data:/data"] });
    await sh('head -c 2M /dev/urandom >"$1/rows"; mount -t tmpfs -o size=1m tmpfs data');
    await using _mount = { [Symbol.asyncDispose]: async () => void await sh("umount data") };
    assert.match(await cli("down --to-docker", 1), /are needed on its disk/);
    await sh('echo new >"$1/rows"');
    await cli("down --to-docker");
    assert.equal(await sh("cat data/rows"), "new");
  });

  await step("a repetition completes it, and spares what was written since", async () => {
    const { cli, sh } = await deploy("twice", { volumes: ["./data:/data", "./Caddyfile:/Caddyfile"] });
    await sh('echo new | tee "$1/rows" >"$1/../Caddyfile/Caddyfile"; chattr +i Caddyfile');
    assert.match(
      await cli("down --to-docker", 1).finally(() => sh("chattr -i Caddyfile")),
      /repeat this command/,
    );
    await sh("echo newer >>data/rows");
    await cli("down --to-docker");
    assert.equal(await sh("cat data/rows Caddyfile"), "new\nnewer\nnew");
  });

  await step("the project's own folder needs consent, and keeps its Compose file", async () => {
    const { cli, sh } = await deploy("whole", { volumes: [".:/data"] }),
      before = await sh("cat compose.yaml");
    await sh('cd "$1"; echo new | tee compose.yaml compose.override.yaml .env >data/rows');
    assert.match(await cli("down --to-docker", 2), /needs your consent/);
    await cli("down --to-docker --yes");
    assert.equal(await sh("cat data/rows compose.yaml"), `new\n${before}`);
    assert.equal(await sh("find . -name .env -o -name '*override*'"), "");
  });

  await step("a folder that the Compose file mounts read-only stays as it is", async () => {
    const { cli, sh } = await deploy("reader", { volumes: ["./data:/data"] });
    // Too large to be sent with the application.
    await sh(
      'echo new >"$1/rows"; head -c 2M /dev/urandom >data/large; sed -i "s|:/data|&:ro|" compose.yaml',
    );
    assert.match(await cli("down --to-docker --yes"), /no place for the data in reader.data/);
    assert.equal(await sh("cat data/rows"), "old");
  });
});
