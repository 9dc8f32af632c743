/** Managed directories and offsite backups in the dashboard, with real agents and restic. */
import assert from "node:assert/strict";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { Browser, type Page } from "../../support/browser.ts";
import { busyboxImage } from "../../support/images.ts";
import { startTarget } from "../../support/offsite_targets.ts";

const IMAGE = "test/notes:1";
const COMPOSE = `services:
  app: { image: "${IMAGE}", command: [sleep, 1d], stop_signal: SIGKILL, volumes: [./data:/data] }
`;
const TENANT = `services:
  app: { image: "${IMAGE}", command: [sleep, 1d], stop_signal: SIGKILL, volumes: ["data:/data"] }
volumes: { data: {} }
`;
/** Cards and rows outside the window are not drawn. */
const TALL = { width: 1280, height: 2400 };

Deno.test("a single machine's dashboard lists offsite backups, and restores them", async (t) => {
  await using target = await startTarget("folder");
  await using cluster = await LiveCluster.start(1);
  const [n1] = cluster.agents;
  const notes = await Notes.create(n1);
  await using browser = await Browser.start((...command) => n1.host.spawn(...command));
  const page = await browser.open((await n1.ok("dashboard")).trim(), TALL);

  await step(t, "a plain bind mount has no copy and no backup", async () => {
    await notes.up();
    await page.click("notes");
    await page.sees(new RegExp(`${notes.dir}/data\\s+No copy[^]*Backups do not include bind mounts`));
  });

  await step(t, "the offsite backups of a managed directory are listed", async () => {
    await n1.ok("backup", "offsite", "set", target.url);
    await notes.up("--backup", "every=1h");
    await notes.write("one");
    await n1.ok("backup", "offsite", "backup");
    await page.tab.reload();
    await page.sees(new RegExp(`Directory ${notes.dir}\\s[^]*Offsite backups[^]*${notes.dir} offsite`));
    // A single machine would refuse "Back up".
    assert.doesNotMatch(await page.text(), /Back up\b|No other node has a backup/);
    await page.sees(/Its newest offsite backup is [^\n]* old/);
    await page.click("Volumes");
    await page.sees(new RegExp(`${notes.dir}\\s[^]*offsite: [^\\n]* old`));
    await page.click("Applications");
    await page.click("notes");
  });

  await step(t, "an offsite backup is restored", async () => {
    await notes.write("two");
    await restore(page, notes);
    assert.equal(await notes.read(), "one");
  });

  await step(t, "the notices of the restore name the directory by its path", async () => {
    await page.sees(new RegExp(`volume "${notes.dir}" is restored as of`));
    await page.click("Cluster");
    await page.sees(new RegExp(`Older data was restored: ${notes.dir} was[^]*acknowledge ${notes.dir}"`));
    await page.click("notes");
  });

  await step(t, "a tenant's Back up writes to the offsite target", async () => {
    await Deno.writeTextFile(`${n1.dir}/acme.yaml`, TENANT);
    await n1.ok("deploy", "-p", "acme", "-f", `${n1.dir}/acme.yaml`);
    const token = await n1.ok("token", "create", "acme", "--role", "operate", "--scope", "acme", "--data");
    await page.click("Log out");
    await page.tab.locator("input[type=password]").fill(token.trim());
    await page.click("Log in");
    await page.click("Applications");
    await page.click("acme");
    await page.sees(/No offsite backup has the data of acme/);
    await page.click("Back up");
    await page.sees(/the backup will contain acme_data/);
    await page.click("Back up now");
    await page.sees(/acme is backed up offsite/);
    await page.sees(/Offsite backups\s+acme_data offsite/);
    await page.tab.goto((await n1.ok("dashboard")).trim());
    await page.sees(/notes/);
    await page.click("notes");
  });

  await step(t, "a target that is gone is reported, and not shown as empty", async () => {
    await target.stop();
    assert.equal((await n1.cli(["backup", "offsite", "backup"])).code, 1);
    await page.tab.reload();
    await page.sees(/Offsite backups[^]*Cannot (list the offsite backups|use target)/);
    assert.doesNotMatch(await page.text(), /No offsite backup has/);
    await page.click("Cluster");
    await page.sees(/offsite backups are failing[^]*Needs attention[^]*offsite/);
  });
});

Deno.test("the dashboard shows, backs up and restores a mirrored managed directory", async (t) => {
  await using target = await startTarget("folder");
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1] = cluster.agents;
  const notes = await Notes.create(n1);
  await notes.up("--copies", "2", "--min-copies", "1");
  await using browser = await Browser.start((...command) => n1.host.spawn(...command));
  const page = await browser.open((await n1.ok("dashboard")).trim(), TALL);

  await step(t, "the directory appears under its path, with its copies", async () => {
    await page.click("Volumes");
    await page.sees(new RegExp(`${notes.dir}\\s[^]*notes/app[^]*n[23] in sync`));
    await page.click("Applications");
    await page.click("notes");
    await page.sees(new RegExp(`Directory ${notes.dir}\\s+2 copies in sync`));
  });

  await step(t, "the directory is backed up and restored", async () => {
    await notes.write("one");
    await page.click("Back up");
    await page.sees(new RegExp(`will contain ${notes.dir}`));
    await page.click("Back up now");
    await page.sees(new RegExp(`Backups[^]*${notes.dir} on n[23]`));
    await notes.write("two");
    await restore(page, notes);
    assert.equal(await notes.read(), "one");
  });

  await step(t, "offsite backups are listed on request, after those on nodes", async () => {
    await n1.ok("backup", "offsite", "set", target.url);
    await n1.ok("backup", "offsite", "backup");
    await page.click("Show offsite backups");
    await page.sees(new RegExp(`${notes.dir} on n[23][^]*Offsite backups[^]*${notes.dir} offsite`));
  });
});

/** Restores the newest backup on the page. The dialog must ask before it replaces the project's files. */
async function restore(page: Page, { dir }: Notes): Promise<void> {
  await page.click("Restore");
  await page.sees(new RegExp(`Restore the data of notes[^]*${dir}[^]*\\.env`));
  await page.click("Replace these files?");
  await page.click("Restore notes");
  await page.sees(/notes was restored from the backup of/);
}

/** A Compose project whose service keeps a text in ./data. */
class Notes {
  private constructor(private readonly agent: LiveAgent, readonly dir: string) {}

  static async create(agent: LiveAgent): Promise<Notes> {
    const dir = `${agent.dir}/notes`;
    await Deno.mkdir(`${dir}/data`, { recursive: true });
    await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
    await agent.load(busyboxImage(), IMAGE);
    return new Notes(agent, dir);
  }

  async up(...flags: string[]): Promise<void> {
    await this.agent.ok("up", "-d", "--yes", "-f", `${this.dir}/compose.yaml`, ...flags);
  }

  async write(text: string): Promise<void> {
    await this.agent.ok("exec", "notes/app", "sh", "-c", `printf ${text} >/data/text; sync /data/text`);
  }

  read(): Promise<string> {
    return this.agent.ok("exec", "notes/app", "cat", "/data/text");
  }
}
