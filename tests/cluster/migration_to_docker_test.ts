import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { OpenShell, shell } from "../../runtime/managed_directories/testing.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { write } from "../support/write_file.ts";
import { untilRecordsAgree } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";
import { ManagedDirectoryStore } from "../../runtime/managed_directories/store.ts";
import { until } from "../support/until.ts";
import { releaseManagedDirectories } from "../../agent/storage/managed_directories/whole_node.ts";

Deno.test("down --to-docker writes plain directories and files, also without Docker", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2"]);
  const { dir, nodes: [{ running, dataDir, engine }] } = cluster;

  /** Deploys a project on a node. Returns a shell in its folder, in which $1 is what the service has at /data. */
  async function deploy(
    name: string,
    { volumes, node = "n1", flags = "--no-in-place" }: { volumes: string[]; node?: string; flags?: string },
  ) {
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
      return result.out + result.err;
    };
    const plan = await cli(`up --yes ${flags}`);
    return { plan, cli, cwd, live, sh: (script: string) => shell(`cd "$2" || exit; ${script}`, live, cwd) };
  }

  const both = ["./data:/data", "./Caddyfile:/Caddyfile"];
  const managed = { volumes: both, flags: "--backup every=1h" };

  for (const [name, flags] of [["plain", "--in-place"], ["covered", managed.flags]]) {
    await step(`a ${name} project keeps all edits and writes, and can be deployed again`, async () => {
      const { cli, cwd, live, sh } = await deploy(name, { volumes: both, flags });
      await using user = new OpenShell();
      await user.run(`cd ${cwd}; echo edited >Caddyfile; chown 33 .; chmod 2750 .`);
      using writer = await UnsyncedWriter.start(engine, { image: `${name}:1`, path: `${live}/.log` });
      await cli("down --to-docker");
      writer.assertKeptAt(`${cwd}/data/.log`);
      assert.equal(
        await sh("mountpoint .; cat Caddyfile; stat -c '%u %a' .; echo $(ls -A)"),
        ". is not a mountpoint\nedited\n33 2750\nCaddyfile compose.yaml data",
      );
      assert.match(await user.run("cat Caddyfile"), name === "plain" ? /edited/ : /No such file/);
      await cli("up --yes");
    });
  }

  await step("a covered disk keeps its lost+found, and gets the files back", async () => {
    await shell('mkdir "$1"; mount -t tmpfs -o mode=755 tmpfs "$1"; mkdir "$1/lost+found"', `${dir}/own`);
    const { plan, cli, sh } = await deploy("own", managed);
    assert.match(plan, /^! moves the data of \S+own from the disk at \S+own \(.* free\) to the disk at/m);
    assert.equal(await sh("echo new >data/rows; echo $(ls -A)"), "Caddyfile compose.yaml data");
    await cli("down --to-docker");
    assert.equal(await sh("cat data/rows; rmdir lost+found"), "new");
  });

  const hidden = await deploy("hidden", managed);

  await step("a hidden folder is not live, and a failing one still names its project", async () => {
    const { cli, cwd, sh } = hidden;
    await sh('mount -t tmpfs -o mode=755 tmpfs "$2"; cp compose.yaml "$2"');
    assert.match(await cli("apps hidden"), /is unavailable/);
    assert.match(await cli("up --yes", 1), /no longer shows the application's live files/);
    // The lock keeps the agent from covering it again.
    const store = new ManagedDirectoryStore(dataDir);
    using _lock = await store.lock(store.idOf(cwd));
    await shell('umount "$1"; umount "$1"', cwd);
    assert.match(await cli("up --yes", 1), /Cannot read the managed directory/);
    assert.match(await cli("ps db"), /hidden/);
    await cli("down --volumes");
  });

  await step("only rm deletes covered files, and volume remove then releases the folder", async () => {
    const { cli, cwd, sh } = hidden;
    await until("it is covered again", async () => await sh("cat data/rows") === "old");
    assert.match(
      await cli(`volume remove ${cwd}`, 1),
      /it is the managed directory .*delete its files there/,
    );
    await Array.fromAsync(releaseManagedDirectories(dataDir));
    await until(
      "it has no home",
      async () => /hypercore checkout/.test(await cli(`volume remove ${cwd}`, 1)),
    );
    await cli(`checkout hidden ${cwd}`);
    assert.equal(await sh("cat data/rows; rm -r ./*"), "old");
    await cli(`volume remove ${cwd}`);
    await Deno.remove(cwd);
  });

  for (const node of ["n1", "n2"]) {
    await step(`from ${node}, it keeps what it replaces, and leaves no setuid file or device`, async () => {
      const { cli, cwd, live, sh } = await deploy(`on-${node}`, {
        volumes: both,
        node,
      });
      await sh(
        `cd "$1"; echo new | tee rows >../../on-${node}.Caddyfile/data/Caddyfile; chmod 6755 rows; mknod null c 1 3; ln -s /etc link`,
      );
      const { engine } = cluster.nodes.find(({ name }) => name === node)!;
      using writer = await UnsyncedWriter.start(engine, { image: `on-${node}:1`, path: `${live}/.log` });
      assert.match(await cli("down --to-docker", 2), /with any edits that you made.*needs your consent/s);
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
    assert.match(await cli("down --to-docker --yes", 1), /has no such file/);
    assert.deepEqual([await sh("cat Caddyfile"), await engine.list()], ["old", before]);
  });

  await step("a disk of its own needs the room, and stays mounted", async () => {
    const { cli, sh } = await deploy("disk", { volumes: ["./data:/data"] });
    await sh('head -c 2M /dev/urandom >"$1/rows"; mount -t tmpfs -o size=1m tmpfs data');
    await using _mount = { [Symbol.asyncDispose]: async () => void await sh("umount data") };
    assert.match(await cli("down --to-docker --yes", 1), /are needed on its disk/);
    await sh('echo new >"$1/rows"');
    await cli("down --to-docker --yes");
    assert.equal(await sh("cat data/rows"), "new");
  });

  await step("a repetition completes it, and spares what was written since", async () => {
    const { cli, sh } = await deploy("twice", { volumes: both });
    await sh('echo new | tee "$1/rows" >"$1/../../twice.Caddyfile/data/Caddyfile"; chattr +i Caddyfile');
    assert.match(
      await cli("down --to-docker --yes", 1).finally(() => sh("chattr -i Caddyfile")),
      /repeat this command/,
    );
    await sh("echo newer >>data/rows");
    await cli("down --to-docker --yes");
    assert.equal(await sh("cat data/rows Caddyfile"), "new\nnewer\nnew");
  });

  await step("a filled volume never replaces the Compose file", async () => {
    const { cli } = await deploy("whole", { volumes: [".:/data"] });
    assert.match(await cli("down --to-docker --yes", 1), /overlaps .*compose.yaml; .*volume export/);
  });

  await step("a folder that the Compose file mounts read-only stays as it is", async () => {
    const { cli, sh } = await deploy("reader", { volumes: ["./data:/data"] });
    // Too large to be sent with the application.
    await sh(
      'echo new >"$1/rows"; head -c 2M /dev/urandom >data/large; sed -i "s|:/data|&:ro|" compose.yaml',
    );
    assert.match(await cli("down --to-docker --yes"), /only the cluster has the data in reader.data/);
    assert.equal(await sh("cat data/rows"), "old");
  });
});
