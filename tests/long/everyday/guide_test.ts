/**
 * `make test-long NAME=everyday`: moves a project in as the README says, and then runs each block of docs/guides/everyday.md as it is
 * written, with Debian's PostgreSQL 15 and 17. It also gets a file back, and runs the pipeline of docs/guides/ci.md.
 * The test prints what the commands have printed.
 *
 * @module
 */
import assert from "node:assert/strict";
import { endsWithTime } from "../../../runtime/volumes/names.ts";
import { commandsOf } from "../../support/documents.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { ADDRESS, type SiteMachines, untilProtected } from "../../e2e/site/machines.ts";
import { listOn } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { edited, Guide } from "./guide.ts";
import { addDeployUser, migratedSite, runInPipeline } from "./site.ts";

/** What the steps share. */
interface Reader {
  guide: Guide;
  site: SiteMachines;
  /** A time at which the newest backup has the logo. */
  yesterday: string;
}

const STEPS: Record<string, (reader: Reader) => Promise<void>> = {
  "backups are turned on": turnOnBackups,
  "the commands in place of docker's own work, also from another folder": replaceDocker,
  "a changed setting is in force": changeSetting,
  "a new tag runs, and rollback returns to the old one": updateTag,
  "a restore undoes an update that has migrated the data": undoUpdate,
  "a restore undoes a mistaken down -v": undoDownWithVolumes,
  "pull takes the newer image of a tag": pullImage,
  "PostgreSQL 17 refuses the files of 15, which runs again after a rollback": changeOnlyTag,
  "the way back from a failed upgrade leads to all rows under 15": failUpgrade,
  "the upgrade leads to all rows under 17": upgrade,
  "yesterday's file is back": getFileBack,
  "a pipeline deploys, and its token reaches nothing else": deployFromPipeline,
  "the project and its data are gone": removeProject,
};

Deno.test("a reader who has moved a project in follows the guide to everyday work", async (t) => {
  await using owned = new AsyncDisposableStack();
  const guide = new Guide();
  const site = await migratedSite(guide.block("services:"), owned);
  const reader = { guide, site, yesterday: "" };
  for (const [name, take] of Object.entries(STEPS)) await site.step(t, name, () => take(reader));
  assert.deepEqual(guide.unused, []);
});

async function turnOnBackups(reader: Reader): Promise<void> {
  await run(
    reader,
    `echo logo >uploads/logo.png
    hypercore exec db psql -c 'create role shop login' -c 'create database shop owner shop'
    hypercore exec db psql -U shop -c 'create table orders as select generate_series(1, 1000) as id'`,
  );
  await follow(reader, "--backup every");
  await untilBackedUp(reader, "site.srv.site--node");
  reader.yesterday = new Date().toISOString();
  await run(reader, "rm uploads/logo.png");
}

async function replaceDocker(reader: Reader): Promise<void> {
  assert.equal(await run(reader, "hypercore exec -u postgres db id -un"), "postgres\n");
  await run(reader, "hypercore exec web sh -c 'echo dump | tee /tmp/dump.zip >/proc/1/fd/1'");
  assert.match(await run(reader, "hypercore cp web:/tmp/dump.zip .; cat dump.zip; rm dump.zip"), /^dump$/m);
  assert.match(await run(reader, "hypercore logs web"), /dump$/m);
  assert.match(await run(reader, "cd /; hypercore exec site/db pg_dump shop"), /CREATE TABLE public\.orders/);
}

async function changeSetting(reader: Reader): Promise<void> {
  assert.equal(await page(reader), "1.4 My site");
  const { id } = await replicaOf(reader, "db");
  await follow(reader, ">>.env");
  assert.equal(await page(reader), "1.4 Winter sale");
  assert.equal((await replicaOf(reader, "db")).id, id);
}

async function updateTag(reader: Reader): Promise<void> {
  await follow(reader, "in case the new version");
  await edit(reader, "site:1.5");
  await follow(reader, "with the new tag");
  const saved = "hypercore cp --at latest site.srv.site--node:/compose.yaml saved; cat saved; rm saved";
  assert.match(await run(reader, saved), /site:1\.4/);
  assert.equal(await page(reader), "1.5 Winter sale");
  const rollback = reader.guide.block("rollback site\n");
  assert.match((await reader.site.run(rollback)).err, /"web" would go back to \S+:1\.4 on data that/);
  await run(reader, rollback.replace("rollback site", "rollback site --yes"));
  assert.equal(await page(reader), "1.4 Winter sale");
  await run(reader, "grep site:1.5 compose.yaml; sed -i s/site:1.5/site:1.4/ compose.yaml");
}

async function undoUpdate(reader: Reader): Promise<void> {
  const time = backupTime(await follow(reader, "in case the new version"));
  await edit(reader, "site:1.5");
  await follow(reader, "with the new tag");
  await run(reader, "hypercore exec db psql -U shop -c 'alter table orders rename to purchases'");
  const output = await restore(reader, { part: "starts the old version", time });
  assert.match(output, /^web stays stopped/m);
  assert.equal(await page(reader), "1.4 Winter sale");
  await assertOrders(reader, { version: 15, count: 1000 });
  await run(reader, "hypercore backup acknowledge");
}

async function undoDownWithVolumes(reader: Reader): Promise<void> {
  for (const startsEmpty of [false, true]) {
    const time = backupTime(await run(reader, "hypercore backup"));
    assert.match(await run(reader, "hypercore down -v"), /deleted volume site_data\b/);
    assert.match(
      (await reader.site.run("hypercore up")).err,
      /was deleted.*"hypercore backup restore site" restores the backup/,
    );
    if (startsEmpty) await run(reader, "hypercore up --no-from-docker");
    await restore(reader, { part: "lists all volumes", time });
    assert.equal(await page(reader), "1.4 Winter sale");
    await assertOrders(reader, { version: 15, count: 1000 });
    const volume = (await volumesOn(reader.site.agents[0])).find(({ name, node }) =>
      name === "site_data" && node
    )!;
    assert.deepEqual(volume.copies!.map(({ state }) => state), ["in sync", "in sync", "in sync"]);
    await untilBackedUp(reader, "site_data");
    await run(reader, "hypercore backup acknowledge");
  }
}

async function pullImage(reader: Reader): Promise<void> {
  assert.doesNotMatch(await run(reader, "hypercore exec db env"), /PATCHED/);
  await follow(reader, "pull db");
  assert.match(await run(reader, "hypercore exec db env"), /PATCHED/);
  assert.match(await run(reader, "hypercore pull web"), /skipped/);
}

async function changeOnlyTag(reader: Reader): Promise<void> {
  const { code, out, err } = await reader.site.run(
    "sed -i s/postgres:15/postgres:17/ compose.yaml; hypercore up",
  );
  assert.match(out + err, /database files are incompatible/);
  assert.doesNotMatch(err, /left stopped/);
  assert.equal(code, 1);
  await assertOrders(reader, { version: 15, count: 1000 });
  await run(reader, "sed -i s/postgres:17/postgres:15/ compose.yaml");
}

async function failUpgrade(reader: Reader): Promise<void> {
  await follow(reader, "pg_dumpall");
  await run(reader, "sed -i 's/^CREATE TABLE/CREATE FABLE/' dump.sql");
  await edit(reader, "postgres:17");
  assert.match(await follow(reader, "<dump.sql"), /ERROR: +syntax error/);
  await untilBackedUp(reader, "site_data17");
  await follow(reader, "cp compose.yaml.15 compose.yaml");
  await assertOrders(reader, { version: 15, count: 1000 });
  assert.equal(await page(reader), "1.4 Winter sale");
}

async function upgrade(reader: Reader): Promise<void> {
  await run(reader, "hypercore exec db psql -U shop -c 'insert into orders values (1001)'");
  await follow(reader, "pg_dumpall");
  await edit(reader, "postgres:17");
  const output = await follow(reader, "<dump.sql");
  assert.deepEqual(output.match(/ERROR.*/g), ['ERROR:  role "postgres" already exists']);
  assert.equal((await replicaOf(reader, "web")).status, "stopped");
  assert.match(await follow(reader, "hypercore up\nhypercore backup"), /Z: .*site_data17/);
  await follow(reader, "rm dump.sql");
  await assertOrders(reader, { version: 17, count: 1001 });
  assert.equal(await page(reader), "1.4 Winter sale");
  const volumes = (await volumesOn(reader.site.agents[0])).filter(({ name, node }) =>
    node && !endsWithTime(name)
  );
  assert.deepEqual(
    volumes.map(({ name, copies = [] }) => `${name}: ${copies.map(({ state }) => state)}`).sort(),
    ["site.srv.site--node: in sync,in sync,in sync", "site_data17: in sync,in sync,in sync"],
  );
}

async function getFileBack(reader: Reader): Promise<void> {
  assert.doesNotMatch(await run(reader, "ls uploads; hypercore backup list web:/uploads"), /logo/);
  const script = `hypercore backup list --at ${reader.yesterday} web:/uploads
    hypercore cp --at ${reader.yesterday} web:/uploads/logo.png web:/uploads`;
  assert.match(await run(reader, script), /logo\.png/);
  assert.equal(await run(reader, "cat uploads/logo.png"), "logo\n");
  const time = backupTime(await run(reader, "hypercore backup"));
  await run(reader, "echo TITLE=Mistake >.env");
  await run(reader, `hypercore cp --at ${time} ./.env .`);
  assert.match(await run(reader, "cat .env"), /^TITLE=Winter sale$/m);
  assert.equal(await run(reader, "cat .env.~1~"), "TITLE=Mistake\n");
}

async function deployFromPipeline(reader: Reader): Promise<void> {
  const { site } = reader;
  await addDeployUser(site);
  const token = (await site.run(pipelineCommand("token create ci "))).out.trim();
  const update = pipelineCommand("hypercore update");
  const { code, err } = await runInPipeline(site, { script: update, token });
  assert.equal(code, 0, err);
  const api = `export HYPERCORE_API=ssh://deploy@${TestLan.address(0)}`;
  const refusals: [string, RegExp][] = [
    [update.replace("1.6", "broken"), /exit code 1/],
    [update.replace("1.6", "1.4"), /"web" would go back to \S+:1\.4 on data that/],
    ["hypercore update site/web --image postgres:17", /images are limited to/],
    ["hypercore spawn ghcr.io/example/site:1.6 --name other", /the name must be "site"/],
    ["hypercore backup list site", /has no right to secrets, backups/],
    ["hypercore token create mine --role admin", /needs the role "admin"/],
    ["unset HYPERCORE_TOKEN; hypercore list", /sudo/],
  ];
  for (const [command, reason] of refusals) {
    const { code, err } = await runInPipeline(site, { script: `${api}; ${command}`, token });
    assert.match(err, reason);
    assert.notEqual(code, 0, command);
  }
  assert.equal(await page(reader), "1.6 Winter sale", "the broken release has gone back by itself");
  assert.equal((await runInPipeline(site, { script: `${api}; hypercore rollback site`, token })).code, 0);
  assert.equal(await page(reader), "1.6 Winter sale");
  assert.match((await site.run("hypercore up")).err, /web would go back to \S+:1\.4 from/);
  assert.match(await run(reader, "sed -i s/site:1.4/site:1.6/ compose.yaml; hypercore up"), /^= db +keep/m);
  assert.equal(await page(reader), "1.6 Winter sale");
}

async function removeProject(reader: Reader): Promise<void> {
  const { guide, site } = reader;
  const purge = guide.block("remove --purge").replace("--purge", "--purge --yes");
  assert.match(
    await run(reader, `${purge}cd /; hypercore token remove ci`),
    /^The application "site" is deleted\.$/m,
  );
  assert.deepEqual(await volumesOn(site.agents[0]), []);
  assert.doesNotMatch((await site.agents[0].cli(["check", "--all"])).out, /site/);
  await untilProtected(site.agents, 0);
  for (const agent of site.agents) {
    await until(`${agent.name} has nothing of the project`, async () => {
      const images = await agent.host.run("find", `${agent.dataDir}/volumes`, "-name", "*.img");
      const lists = [await agent.ok("apps", "--json"), await agent.ok("token", "list", "--json")];
      return images.stdout === "" && lists.every((list) => JSON.parse(list).length === 0) &&
        (await agent.list()).length === 0;
    });
  }
  assert.equal((await site.docker.host.run("find", "/srv", "-name", "site")).stdout, "");
  for (const list of [["ps", "--all"], ["volume", "ls"], ["network", "ls"]]) {
    assert.doesNotMatch(await site.docker.ok(...list), /site/);
  }
}

/** Runs the block of the guide that contains `part`. Returns its output. */
function follow(reader: Reader, part: string): Promise<string> {
  return run(reader, reader.guide.block(part));
}

/** Runs the block of the guide that contains `part`, with the time of a backup. `--yes` stands for the reader's answer. */
function restore(reader: Reader, { part, time }: { part: string; time: string }): Promise<string> {
  return run(reader, reader.guide.block(part).replace(/--at \S+/, `--at ${time} --yes`));
}

/** Returns the only command of the guide to CI that contains `part`, with the address of the first node. */
function pipelineCommand(part: string): string {
  const found = commandsOf("docs/guides/ci.md").filter((command) => command.includes(part));
  assert.equal(found.length, 1, `docs/guides/ci.md has ${found.length} commands with "${part}"`);
  return found[0].replace("10.0.0.1", TestLan.address(0));
}

/** Returns the time that `hypercore backup` has printed. */
function backupTime(output: string): string {
  return /^\d\S+Z(?=:)/m.exec(output)![0];
}

/** Runs a script as root in the project's folder. Each command must succeed. Returns the output. */
async function run({ site }: Reader, script: string): Promise<string> {
  const { code, out } = await site.run(`exec 2>&1; set -e\n${script}`);
  console.log(`${script.trimEnd().replace(/^ */gm, "$ ")}\n${out}`.trimEnd());
  assert.equal(code, 0, out);
  return out;
}

/** Changes the Compose file as the block with `part` shows. */
async function edit(reader: Reader, part: string): Promise<void> {
  const text = edited((await reader.site.run("cat compose.yaml")).out, reader.guide.block(part));
  const { code, err } = await reader.site.run(`cat >compose.yaml <<'END'\n${text}END`);
  assert.equal(code, 0, err);
}

/** Returns what a visitor sees at the floating address. */
async function page({ site }: Reader): Promise<string> {
  const flags = ["--silent", "--fail", "--noproxy", "*", "--retry", "30", "--retry-delay", "1"];
  return (await site.client.run("curl", ...flags, "--retry-all-errors", `http://${ADDRESS}/`)).stdout.trim();
}

async function replicaOf({ site }: Reader, service: string) {
  return (await listOn(site.agents[0])).find(({ name }) => name === `site/${service}.1`)!;
}

async function untilBackedUp({ site }: Reader, volume: string): Promise<void> {
  await until(`${volume} has a backup`, async () => {
    const volumes = await volumesOn(site.agents[0]);
    return volumes.some(({ name, node, backups = [] }) => name === volume && node && backups.length > 0);
  });
}

/** Asserts the major version of the server, and the number of rows that their owner finds. */
async function assertOrders(reader: Reader, expected: { version: number; count: number }): Promise<void> {
  await until(
    "the database accepts connections",
    async () => (await reader.site.run("hypercore exec db pg_isready")).code === 0,
  );
  const query = "select current_setting('server_version_num')::int / 10000, count(*) from orders";
  const output = await run(reader, `hypercore exec db psql -U shop -At -c "${query}"`);
  assert.equal(output, `${expected.version}|${expected.count}\n`);
}
