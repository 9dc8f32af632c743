/** `make test-long NAME=recovery`: destroys a cluster and recovers it with the commands of docs/guides/backups.md. */
import assert from "node:assert/strict";
import { blockWith } from "../../support/documents.ts";
import { TestLan } from "../../support/lan.ts";
import { startTarget } from "../../support/offsite_targets.ts";
import { postgresImage } from "../../support/postgres.ts";
import { busyboxImage } from "../../support/images.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { IMAGE, Table } from "../../e2e/support/postgres_table.ts";
import { commandLine } from "../../e2e/support/processes.ts";

/** Long enough for a backup or recovery of a database and its image on a busy machine, milliseconds. */
const LONG_MS = 600_000;
const DOCUMENTED_TARGET = "sftp:backup@nas.example.com:/srv/hypercore";
const SET = blockWith("docs/guides/backups.md", "backup offsite set");
const RECOVER = blockWith("docs/guides/backups.md", "backup recover");
/** offsite_restore_test.ts covers the guide's restore of a whole application. */
const RESTORE = blockWith("docs/guides/backups.md", "backup offsite restore");
const PLAIN = blockWith("docs/reference/storage.md", "restic restore");

/** The database has only the volume that its image declares. */
const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    mem_limit: 256m
    healthcheck: { test: [CMD, psql, -c, "select 1"], interval: 1s, start_period: 2m }
  app:
    image: test/web:1
    secrets: [password]
    volumes: ["uploads:/uploads", "./conf:/conf:ro"]
    depends_on: { db: { condition: service_healthy } }
    healthcheck: { test: [CMD, "true"], interval: 1s }
  web:
    image: test/web:1
    ports: ["8080:8080"]
    volumes: ["uploads:/www/uploads:ro"]
    healthcheck: { test: [CMD, "true"], interval: 1s }
volumes: { uploads: {} }
secrets: { password: { external: true } }
`;

Deno.test("an application of three destroyed nodes is recovered on a new machine", async (t) => {
  await using cluster = await LiveCluster.start(3, { spareHosts: 2 });
  const [n1, n2, n3] = cluster.agents;
  const [, , , server, machine] = cluster.lan.hosts;
  await using target = await startTarget("sftp", { on: { host: server, address: TestLan.address(3) } });
  await using mounted = new AsyncDisposableStack();
  const disk = `${target.dir}/backups`;
  const onServer = (...args: string[]) => server.run(args[0], ...args.slice(1));
  await onServer("mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", disk);
  mounted.defer(async () => void await onServer("umount", "--lazy", disk));
  const documented = async (agent: LiveAgent, block: string, stdin?: string) => {
    const results = [];
    for (const line of block.trim().split("\n")) {
      const args = line.replace(DOCUMENTED_TARGET, target.url).replace("backup.key", target.flags[1]).split(
        " ",
      );
      results.push(await agent.cli(args.slice(2), { stdin, deadlineMs: LONG_MS }));
    }
    return results;
  };
  const table = new Table(n1, "shop/db");
  let key = "", at = "";

  await step(t, "it is deployed", async () => {
    await n1.load(await postgresImage(), IMAGE);
    await n2.load(busyboxImage(), "test/web:1");
    await n1.cli(["secret", "set", "password"], { stdin: "s3cret" });
    await cluster.until(
      "n3 has the secret",
      async () => (await n3.ok("secret", "list")).includes("password"),
    );
    await Deno.mkdir(`${n3.dir}/shop/conf`, { recursive: true });
    await Deno.writeTextFile(`${n3.dir}/shop/conf/site`, "of the site");
    await Deno.writeTextFile(`${n3.dir}/shop/compose.yaml`, COMPOSE);
    const { code, err } = await n3.cli(["deploy", "--yes", "-f", `${n3.dir}/shop/compose.yaml`], {
      deadlineMs: LONG_MS,
    });
    assert.equal(code, 0, err);
    await table.create();
    await table.insert();
    await n3.ok("exec", "shop/app", "sh", "-c", "echo a picture >/uploads/picture");
  });

  await step(t, "a full target is one error, and has no backup", async () => {
    const [set, backup, status] = await documented(n1, SET);
    assert.match(set.err, /Keep this recovery key/);
    key = set.out;
    const withoutProgress = backup.err.replaceAll(/^\S+: [a-z ]+ (on|from) n\d, .*\n/gm, "");
    assert.match(withoutProgress, /^hypercore: Cannot use target ".*": it is full \(.*\)\n$/);
    assert.match(status.out, /^backups +none\n/m);
    assert.deepEqual([set.code, backup.code, status.code], [0, 1, 1]);
    await onServer("mount", "-o", "remount,size=500m", disk);
  });

  await step(
    t,
    "it is backed up while the database is written to, with no secret in any arguments",
    async () => {
      const seen = new Set<string>();
      const watching = setInterval(() => {
        for (const { name } of Deno.readDirSync("/proc")) {
          const args = Number(name) > 1 ? commandLine(Number(name)).join(" ") : "";
          if (/^(restic|ssh) /.test(args)) seen.add(args);
        }
      }, 100);
      // The rows of the first backup are certainly in the second, after which none is written.
      const first = await table.insertDuring(
        n2.cli(["backup", "offsite", "backup"], { deadlineMs: LONG_MS, stdin: "" }),
      )
        .finally(() => clearInterval(watching));
      assert.equal(first.code, 0, first.err);
      assert(
        seen.size > 0 && ![...seen].some((args) => args.includes(key.trim()) || args.includes(target.secret)),
      );
      const second = await n3.cli(["backup", "offsite", "backup"], { deadlineMs: LONG_MS });
      assert.equal(second.code, 0, second.err);
      at = second.out.trim();
      assert.equal((await n3.cli(["backup", "offsite", "status"])).code, 0);
      assert(!(await cluster.logs()).includes(key.trim()));
    },
  );

  for (const agent of cluster.agents) await agent.killMachine();
  await cluster.lan.cut([0, 1, 2], [3, 4]);
  await using fresh = await LiveAgent.start({ host: machine, name: "fresh" });

  await step(t, "a new machine brings it back", async () => {
    const [{ code, out, err }] = await documented(fresh, `${RECOVER.trim()} --at ${at}`, key);
    assert.equal(code, 0, err);
    assert.match(out, new RegExp(`^recovered as of ${at}; later changes are missing\n[^]*^shop runs$`, "m"));
    table.agent = fresh;
    await table.isComplete();
    assert.equal(
      await fresh.curl("-H", "Host: shop.example.com", "127.0.0.1:8080/uploads/picture"),
      "a picture\n",
    );
    assert.equal(
      await fresh.ok("exec", "shop/app", "cat", "/run/secrets/password", "/conf/site"),
      "s3cretof the site",
    );
    assert.equal((await listOn(fresh)).length, 3);
    assert.match(await fresh.ok("apps", "shop"), new RegExp(`as of ${at}`));
    const [restored] = await documented(fresh, RESTORE);
    assert.equal(restored.out, "old-uploads\n", restored.err);
  });

  await step(t, "plain restic reads the backup", async () => {
    await Deno.writeTextFile(`${target.dir}/recovery.key`, key);
    // On the server, the repository is a folder.
    const lines = PLAIN.replace(DOCUMENTED_TARGET, disk);
    const script = `cd ${target.dir}; export RESTIC_CACHE_DIR=cache\n${lines}\ncat uploads/data/picture`;
    assert.match(
      (await server.run("sh", "-ec", script)).stdout,
      /^s3cret\n[^]*no errors were found\na picture\n$/m,
    );
  });
});
