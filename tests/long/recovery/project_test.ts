/** Part of `make test-long NAME=recovery`: a covered project with real PostgreSQL outlives its owner's chores, its home and its cluster. */
import assert from "node:assert/strict";
import { FAILS } from "../../../runtime/managed_directories/testing.ts";
import { boot, failWithLogs, untilProtected } from "../../e2e/site/machines.ts";
import { joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DiskNode } from "../../support/disk_node.ts";
import { blockWith } from "../../support/documents.ts";
import { ociLayoutTar } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { postgresImage } from "../../support/postgres.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { typed } from "./typed.ts";

const COMPOSE = `services:
  db:
    image: postgres:17
    restart: unless-stopped
    environment: [RELEASE=1]
    volumes: [./db:/var/lib/postgresql/data, ./export:/export]
    healthcheck: { test: psql -h 127.0.0.1 -c select, start_period: 2m, start_interval: 1s }
`;
const PLAIN = `services:
  app: { image: postgres:17, entrypoint: [sleep, 1d], stop_signal: SIGKILL, volumes: [./data:/var/lib/postgresql/data] }
`;
const GIT = "git -c user.name=test -c user.email=test@example.com";
const READ_A_COPY = blockWith("docs/reference/storage.md", "--sparse");

Deno.test("a covered project outlives its owner's chores, its home and its cluster", async (t) => {
  await using owned = new AsyncDisposableStack();
  const dir = owned.adopt(await makeStateDir("hc-project-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = owned.use(await TestLan.create(4));
  const nodes: DiskNode[] = [];
  const powerOn = async (node: DiskNode, flags: string[] = []) => {
    const index = nodes.indexOf(node);
    const agent = await boot(node, lan, index);
    agent.flags = ["--cluster-bind-addr", `${TestLan.address(index)}:7946`, "--profile", "lan", ...flags];
    return agent;
  };
  const addNode = async (name: string, flags?: string[]) => {
    const node = owned.use(
      await DiskNode.create({ name, sizeBytes: 8 * 2 ** 30, logFile: `${dir}/${name}.log`, isUrgent: true }),
    );
    nodes.push(node);
    await (await powerOn(node, flags)).run();
    return node;
  };
  const powerOff = async (node: DiskNode) => {
    await lan.unplug([nodes.indexOf(node)]);
    await node.powerCut();
  };
  const chapter = (name: string, take: () => Promise<void>) =>
    step(t, name, () => take().catch((cause) => failWithLogs(cause, dir)));
  const untilInSync = () => untilProtected(nodes.map(({ agent }) => agent), 1);

  const first = await addNode("n1");
  for (const name of ["n2", "n3"]) await addNode(name, ["--join", await joinAddress(first.agent)]);
  await Deno.writeFile(
    `${dir}/image.tar`,
    ociLayoutTar([{ name: "postgres:17", image: await postgresImage(["pg_dump"]) }]),
  );
  await first.agent.ok("image", "load", `${dir}/image.tar`);
  await Deno.mkdir(`${dir}/origin`);
  await Deno.writeTextFile(`${dir}/origin/compose.yaml`, COMPOSE);
  await typed(
    first,
    `cd ${dir}/origin; git init -q; printf 'db*\\nexport\\n' >.gitignore; git add .; ${GIT} commit -m first`,
  );
  let second: DiskNode;

  await chapter("the owner dumps, sets the data aside, starts afresh and loads the dump", async () => {
    await typed(
      first,
      `git clone ${dir}/origin /srv/shop; cd /srv/shop; hypercore up -d --yes --copies 2 --min-copies 1`,
    );
    await sql(first, "create table orders (id int); insert into orders values (1)");
    const plan = await typed(
      first,
      `cd /srv/shop
      hypercore exec -T db pg_dump -f /export/dump.sql
      hypercore down
      mv db db.old
      hypercore up -d`,
    );
    assert.match(plan, /\.\/db .* mirrored, 2 copies/);
    await assert.rejects(orders(first), /"orders" does not exist/);
    await typed(first, "cd /srv/shop; hypercore exec -T db psql <export/dump.sql; rm -r db.old");
    await sql(first, "insert into orders values (2)");
    assert.equal(await orders(first), "1 2");
  });

  await chapter(
    "after the home's power cut, one command brings the project to a node without a copy",
    async () => {
      await untilInSync();
      const [{ copies }] = await volumesOn(first.agent);
      second = nodes.find(({ agent }) => !copies!.some(({ node }) => node === agent.name))!;
      await powerOff(first);
      assert.doesNotMatch(await typed(second, "hypercore checkout shop /srv/store"), /missing/);
      await typed(
        second,
        `cd ${dir}/origin; sed -i s/RELEASE=1/RELEASE=2/ compose.yaml; ${GIT} commit -am second`,
      );
      await typed(second, "cd /srv/store; test -s export/dump.sql; git pull; hypercore up -d");
      assert.equal(await typed(second, "hypercore exec shop/db sh -c 'echo $RELEASE'"), "2\n");
      await sql(second, "insert into orders values (3)");
      assert.equal(await orders(second), "1 2 3");
    },
  );

  await chapter("the former home returns, and never shows old files", async () => {
    const agent = await powerOn(first);
    const watching = typed(
      first,
      `until [ -e ${dir}/done ]; do ls -A /srv/shop 2>/dev/null || true; sleep 0.05; done`,
    );
    await agent.run().then(untilInSync).finally(() => Deno.writeTextFile(`${dir}/done`, ""));
    assert.equal(await watching, "");
    await assert.rejects(typed(first, "ls /srv/shop"), FAILS);
    assert.match((await agent.cli(["check", "shop"])).out, /n1 is no longer its home/);
  });

  await chapter("root takes the project back, and releases the other path", async () => {
    await typed(
      first,
      "hypercore checkout shop /srv/shop; cd /srv/shop; grep RELEASE=2 compose.yaml; hypercore up -d",
    );
    await assert.rejects(typed(second, "ls /srv/store"), FAILS);
    await typed(second, "hypercore volume remove /srv/store; mkdir /srv/store");
    assert.equal(await orders(first), "1 2 3");
  });

  await chapter("restore returns the whole folder, and keeps what it replaces", async () => {
    await untilInSync();
    await typed(first, "cd /srv/shop; hypercore backup; echo '# later' >>compose.yaml");
    await sql(first, "delete from orders");
    await assert.rejects(
      typed(first, "hypercore backup restore shop"),
      /all files in \/srv\/shop go back[^]*--yes/,
    );
    const [, kept] = /kept as (\S+)/.exec(
      await typed(first, "hypercore backup restore shop --yes; cd /srv/shop; git diff --exit-code"),
    )!;
    assert.equal(await orders(first), "1 2 3");
    await typed(
      first,
      `hypercore volume export ${kept} | tar -xO ./compose.yaml | grep later; hypercore volume remove ${kept}`,
    );
  });

  await chapter("the reference's commands read a copy without any agent", async () => {
    await typed(first, `mkdir /srv/notes; cd /srv/notes; echo '${PLAIN}' >compose.yaml; hypercore up -d`);
    await typed(first, `mkdir ${dir}/offsite; hypercore backup offsite set ${dir}/offsite >${dir}/key`);
    await assert.rejects(
      typed(first, "hypercore backup offsite backup"),
      /is stored, but it lacks these paths/,
    );
    await untilInSync();
    const [{ copies }] = await volumesOn(first.agent);
    const mirror = nodes.slice(1).find(({ agent }) => copies!.some(({ node }) => node === agent.name))!;
    await Promise.all(nodes.map(powerOff));
    const { dataDir } = await powerOn(mirror);
    const script = READ_A_COPY.replaceAll("/var/lib/hypercore", dataDir).replace("COPY.img", "*.img")
      .replaceAll("/var/tmp", "/srv");
    assert.match(
      await typed(mirror, `trap 'umount /mnt' EXIT\n${script}cat /mnt/data/compose.yaml`),
      /RELEASE=2/,
    );
  });

  await chapter(
    "after recover, it comes to a new machine, and a plain project does not start empty",
    async () => {
      const fresh = await addNode("n1");
      await assert.rejects(
        typed(fresh, `hypercore backup recover ${dir}/offsite --key-file ${dir}/key`),
        /hypercore checkout shop \/srv\/shop/,
      );
      await typed(fresh, "hypercore checkout shop /srv/shop; cd /srv/shop; git pull");
      await assert.rejects(
        typed(fresh, "cd /srv/shop; hypercore up -d"),
        /keeps running, but cannot fail over yet/,
      );
      assert.equal(await orders(fresh), "1 2 3");
      assert.match(await typed(fresh, "hypercore checkout notes /srv/notes"), /missing: \/srv\/notes\/data/);
      await assert.rejects(
        typed(fresh, "cd /srv/notes; hypercore up -d --yes"),
        /data does not have the files/,
      );
      await typed(
        fresh,
        "cd /srv/notes; mkdir data; echo saved >data/note; hypercore up -d --mount-data app:/var/lib/postgresql/data=switch",
      );
    },
  );

  await chapter("on a single machine, --backup brings a plain project into offsite backups", async () => {
    const fresh = nodes[3];
    await assert.rejects(
      typed(fresh, "hypercore backup offsite status"),
      /do not include \/srv\/notes\/data of notes/,
    );
    await typed(
      fresh,
      "cd /srv/notes; hypercore up -d --yes --backup every=1h; hypercore backup offsite backup; hypercore backup offsite status",
    );
    assert.match(await typed(fresh, "hypercore backup list notes/app:/var/lib/postgresql/data"), /\bnote\n/);
  });
});

function sql({ agent }: DiskNode, statement: string): Promise<string> {
  return agent.ok("exec", "shop/db", "psql", "-Atc", statement);
}

async function orders(node: DiskNode): Promise<string> {
  return (await sql(node, "select id from orders order by id")).trim().replaceAll("\n", " ");
}
