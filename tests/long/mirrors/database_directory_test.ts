/** Which directories of a mirrored project are journaled, whatever happens to it: a part of `make test-long NAME=mirrors`. */
import assert from "node:assert/strict";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";

const BOX = { image: "test/box:1", init: true, restart: "always" };
const DATA = "/var/lib/postgresql/data";
const VOLUME = "shop.srv.shop--node";
const SERVICES = {
  db: { ...BOX, volumes: [`./db:${DATA}`] },
  web: { ...BOX, volumes: ["./uploads:/uploads"] },
};

/** Runs a script as root in /srv/shop, and returns its output. */
async function run(agent: LiveAgent, script: string): Promise<string> {
  const { code, out } = await agent.terminal(
    `set -e; mkdir -p /srv/shop; cd /srv/shop; { ${script}\n} </dev/null`,
  );
  assert.equal(code, 0, out);
  return out;
}

function up(agent: LiveAgent, services: object, flags = ""): Promise<string> {
  return run(agent, `echo '${JSON.stringify({ services })}' >compose.yaml; hypercore up --yes ${flags}`);
}

/** Returns the files and directories of the project that lack the flag `+j`. */
async function exemptOn(agent: LiveAgent): Promise<string[]> {
  const listing = await run(agent, `cd ${agent.dataDir}/volumes/${VOLUME}/data; find . -exec lsattr -d {} +`);
  return [...listing.matchAll(/^[^j\s]+ (\S+)/gm)].map(([, path]) => path).sort();
}

/** Returns the journaling of the volume's mount, or undefined if this node has not mounted an image. */
async function modeOn(agent: LiveAgent): Promise<string | undefined> {
  const { out } = await agent.terminal(`grep ' ${agent.dataDir}/volumes/${VOLUME}/data ' /proc/mounts`);
  return out.includes("data=journal") ? "all" : out.includes("nodelalloc") ? "by inode" : undefined;
}

Deno.test("only the directory of a database is exempt from journaling", async (t) => {
  const flags = ["--profile", "lan", "--failback-after", "24h", ...await vmFlags()];
  await using cluster = await LiveCluster.start(3, { flags });
  const [home] = cluster.agents;
  const move = (to: string) => home.ok("move", "shop/db", "--to", to, "--min-uptime", "1s");
  const write = (service: string, path: string) => home.ok("exec", `shop/${service}`, "touch", path);
  const untilLive = () =>
    cluster.until(
      "the project is at its path",
      async () => (await home.terminal("ls /srv/shop/db")).code === 0,
    );
  await home.load(busyboxImage(), BOX.image);
  await home.host.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/srv");

  await step(t, "a conversion fills an exempt directory", async () => {
    await run(home, "mkdir -m 700 db uploads; echo 17 >db/PG_VERSION; touch uploads/photo");
    await up(home, SERVICES, "--copies 2");
    assert.deepEqual(await exemptOn(home), ["./db", "./db/PG_VERSION"]);
    assert.equal(await modeOn(home), "by inode");
  });

  await step(t, "so does the conversion of a plain volume to an image", async () => {
    await home.ok("volume", "set", VOLUME, "--copies", "1");
    assert.equal(await modeOn(home), undefined);
    await home.ok("volume", "set", VOLUME, "--copies", "2");
    await untilLive();
    assert.deepEqual(await exemptOn(home), ["./db", "./db/PG_VERSION"]);
    await home.ok("backup", "shop");
  });

  await step(t, "the directory that follows a renamed one is exempt", async () => {
    await run(home, "hypercore down; mv db db.old; hypercore up --yes");
    await write("db", `${DATA}/new`);
    assert.deepEqual(await exemptOn(home), ["./db", "./db.old", "./db.old/PG_VERSION", "./db/new"]);
    assert.equal(await modeOn(home), "by inode");
  });

  await step(t, "a mirror journals by inode too", async () => {
    const [, mirror] = await untilInSync(cluster, { name: VOLUME, count: 3 });
    await move(mirror.name);
    assert.equal(await modeOn(mirror), "by inode");
    await untilInSync(cluster, { name: VOLUME, count: 3 });
    await move(home.name);
    await untilLive();
  });

  await step(
    t,
    "a service that writes to the renamed directory makes the volume journal all data",
    async () => {
      await up(home, { ...SERVICES, web: { ...BOX, volumes: ["./db.old:/old"] } });
      await cluster.until("the volume journals all data", async () => await modeOn(home) === "all");
      await cluster.until("web runs", async () => (await home.cli(["exec", "shop/web", "true"])).code === 0);
      await untilLive();
      await up(home, SERVICES);
    },
  );

  await step(
    t,
    "a restore exempts the database's directory, and adds none that the backup lacks",
    async () => {
      await up(home, { ...SERVICES, vm: { ...BOX, runtime: "vm", volumes: ["./later:/var/lib/mysql"] } });
      await write("vm", "/var/lib/mysql/ibdata1");
      assert.ok((await exemptOn(home)).includes("./later/ibdata1"));
      await home.ok("stop", "shop/vm");
      await home.ok("backup", "restore", "shop", "--yes");
      assert.deepEqual(await exemptOn(home), ["./db", "./db/PG_VERSION"]);
      assert.equal(await run(home, "stat -c %a db; test ! -e later").then((out) => out.trim()), "700");
      assert.equal(await modeOn(home), "by inode");
      await up(home, SERVICES, "--remove-orphans");
    },
  );

  await step(t, "a recovery from an offsite backup exempts it too", async () => {
    const target = `${home.dir}/target`;
    await Deno.mkdir(target);
    const [key] = /^\w{4}(-\w{4})+$/m.exec(await home.ok("backup", "offsite", "set", target))!;
    await home.ok("backup", "offsite", "backup");
    await using other = await LiveCluster.start(1);
    const [fresh] = other.agents;
    await fresh.host.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/srv");
    await Deno.writeTextFile(`${fresh.dir}/key`, key);
    await fresh.ok("backup", "recover", target, "--key-file", `${fresh.dir}/key`, "--read-only", "--yes");
    assert.ok((await volumesOn(fresh)).some(({ name }) => name === VOLUME));
    assert.deepEqual(await exemptOn(fresh), ["./db", "./db/PG_VERSION"]);
  });

  await step(t, "the plan warns of a service that can write to the whole project", async () => {
    const out = await up(home, { ...SERVICES, web: { ...BOX, volumes: [".:/app"] } });
    assert.match(out.replace(/\s+/g, " "), /directory \.\/db gets another writer/);
    await cluster.until("the volume journals all data", async () => await modeOn(home) === "all");
  });
});
