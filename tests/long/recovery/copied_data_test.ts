/** Part of `make test-long NAME=recovery`: `backup restore --from` between two mirrored projects in managed directories. */
import assert from "node:assert/strict";
import { boot, failWithLogs, untilProtected } from "../../e2e/site/machines.ts";
import { joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DiskNode } from "../../support/disk_node.ts";
import { busyboxImage, ociLayoutTar } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";
import { typed } from "./typed.ts";

const COMPOSE = `services:
  app:
    image: shop:1
    restart: unless-stopped
    env_file: .env
    volumes: [./data:/data, db:/db]
volumes: { db: {} }`;
/** Prints what a service sees, with the owners and modes of its data. */
const SHOW = `echo $STAGE; cd /; grep -r . data db | sort; stat -c "%n %u %a" data db data/* db/*`;

Deno.test("restore --from copies the mounted data of a project, and nothing else", async (t) => {
  await using owned = new AsyncDisposableStack();
  const dir = owned.adopt(await makeStateDir("hc-copied-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = owned.use(await TestLan.create(3));
  const nodes: DiskNode[] = [];
  for (const [index, name] of ["n1", "n2", "n3"].entries()) {
    const options = { name, sizeBytes: 16 * 2 ** 30, logFile: `${dir}/${name}.log`, isUrgent: true };
    nodes.push(owned.use(await DiskNode.create(options)));
    const agent = await boot(nodes[index], lan, index);
    agent.flags = ["--cluster-bind-addr", `${TestLan.address(index)}:7946`, "--profile", "lan"];
    if (index > 0) agent.flags = [...agent.flags, "--join", await joinAddress(nodes[0].agent)];
    await agent.run();
  }
  const [home] = nodes, agents = nodes.map(({ agent }) => agent);
  const chapter = (name: string, take: () => Promise<void>) =>
    step(t, name, () => take().catch((cause) => failWithLogs(cause, dir)));
  const dataOf = (name: string) => typed(home, `hypercore exec ${name}/app sh -c '${SHOW}'`);
  const filesOf = (name: string) => typed(home, `cd /srv/${name}; ls -A; stat -c "%u %a" .; cat .env *.yaml`);
  const used = async () => (await volumesOn(home.agent)).filter(({ name }) => !/-\d{8}-\d{6}$/.test(name));
  const settings = async () =>
    (await used()).map(({ id, name, wantedCopies, minCopies }) => [name, id, wantedCopies, minCopies]).sort();
  const before: Record<string, unknown> = {};
  let backedUp: string, copiedAfterMs: number;

  await chapter("root deploys production and staging from their directories", async () => {
    await Deno.writeFile(`${dir}/image.tar`, ociLayoutTar([{ name: "shop:1", image: busyboxImage() }]));
    await home.agent.ok("image", "load", `${dir}/image.tar`);
    for (const [name, copies, every] of [["production", 3, "1h"], ["staging", 2, "2h"]]) {
      await typed(
        home,
        `mkdir -p /srv/${name}/data; cd /srv/${name}; touch notes-of-${name}
        echo STAGE=${name} >.env; echo '${COMPOSE} # ${name}' >compose.yaml
        hypercore up -d --yes --copies ${copies} --backup every=${every}
        hypercore exec ${name}/app sh -c 'echo ${name} | tee /data/${name} /db/${name}'`,
      );
    }
    await untilProtected(agents, 4);
    await typed(
      home,
      `hypercore exec production/app sh -c 'chown -R 1000 /data /db; chmod 750 /data /db'
      hypercore backup production`,
    );
    await typed(home, "hypercore backup staging");
    backedUp = await dataOf("production");
    await typed(home, "hypercore exec production/app sh -c 'echo later | tee /data/later /db/later'");
    before.production = [await dataOf("production"), await filesOf("production")];
    before.stagingFiles = await filesOf("staging");
    before.settings = await settings();
  });

  await chapter("staging gets both mounts, and keeps its own files", async () => {
    await assert.rejects(typed(home, "hypercore backup restore staging --from production"), /--yes/);
    copiedAfterMs = Date.now();
    const report = await typed(home, "hypercore backup restore staging --from production --yes");
    assert.match(report, /staging has the data of production/);
    assert.equal(await dataOf("staging"), backedUp.replace("production", "staging"));
    assert.equal(await filesOf("staging"), before.stagingFiles);
    assert.equal(await typed(home, "ls /srv/staging/data"), "production\n");
    assert.deepEqual([await dataOf("production"), await filesOf("production")], before.production);
  });

  await chapter("staging keeps its copies and its backup plan", async () => {
    await until(
      "the copied data is mirrored and backed up",
      async () =>
        (await used()).filter(({ name }) => name.startsWith("staging")).every((
          { copies = [], backups = [] },
        ) =>
          copies.filter(({ state }) => state === "in sync").length === 3 &&
          backups.some((backup) => Number((backup as { atMs: string }).atMs) > copiedAfterMs)
        ),
    );
    assert.deepEqual(await settings(), before.settings);
    const { text } = await home.agent.call("hypercore.v1.AppService/GetProtection", {
      application: "staging",
    });
    assert.equal(JSON.parse(text).backup.everySeconds, 7_200);
  });
});
