import assert from "node:assert/strict";
import axe from "axe-core";
import { SESSIONS_FILE } from "../../../agent/api/http/logins.ts";
import { Browser, type Page } from "../../support/browser.ts";
import { until } from "../../support/until.ts";
import { busyboxImage } from "../../support/images.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";

const IMAGE = "test/page:1";
const SCRIPT = 'i=0; while :; do i=$((i+1)); echo "line $i"; sleep 0.2; done';
/** An application with mirrored data. After a failover, its db is not healthy until the file /tmp/up exists. */
const LEDGER = `
services:
  db:
    image: ${IMAGE}
    command: [sh, -c, "[ -e /data/ran ] || touch /tmp/up /data/ran; sync; echo opened the ledger; exec sleep 1000000"]
    healthcheck: { test: [CMD, test, -e, /tmp/up], interval: 1s, start_period: 1h, start_interval: 200ms }
    ports: [{ target: 80, published: 8080, app_protocol: http }]
    volumes: ["data:/data"]
    stop_signal: SIGKILL
volumes:
  data: { x-hypercore: { copies: 2, min_copies: 1 } }
`;
/** Severities in axe's results that no view may have. */
const SERIOUS = ["serious", "critical"];

/** Opens a view by its place in the navigation, and checks that it has no serious accessibility problem. */
async function view(page: Page, name: string, shows: RegExp): Promise<void> {
  await page.click(name);
  await page.sees(shows);
  await accessible(page, name);
}

async function accessible(page: Page, name: string): Promise<void> {
  const { violations } = await page.run("axe.run()") as axe.AxeResults;
  const serious = violations.filter(({ impact }) => SERIOUS.includes(impact ?? ""));
  assert.deepEqual(serious.map(({ id, nodes }) => [id, nodes[0].html]), [], name);
}

async function logIn(page: Page, token: string): Promise<void> {
  await page.sees(/API token/);
  await page.run("document.querySelector('input').focus()");
  await page.tab.keyboard.sendCharacter(token);
  await page.tab.keyboard.press("Enter");
}

Deno.test("the dashboard shows and changes a cluster in Chromium", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1] = cluster.agents;
  const config = {
    Cmd: ["/bin/sh", "-c", SCRIPT],
    Healthcheck: { Test: ["CMD", "/bin/true"], Interval: 1e9 },
  };
  await n1.load(busyboxImage({ config }), IMAGE);
  await using browser = await Browser.start((...command) => n1.host.spawn(...command));
  // Cards and rows outside the window are not drawn.
  const page = await browser.open((await n1.ok("dashboard")).trim(), { width: 1280, height: 1600 });

  await step(t, "a link from the command line logs in", async () => {
    await page.sees(/3 live[^]*n3/);
    await page.run(axe.source);
    await accessible(page, "Cluster");
    await page.run('location.hash = "#/nodes/n1"');
    await page.sees(/Round trips[^]*n2[^]*This node runs nothing/);
    await accessible(page, "a node");
  });

  await step(t, "an image runs, becomes healthy, and its log can be followed and searched", async () => {
    await view(page, "Workloads", /Nothing runs yet/);
    await page.click("Run an image");
    await accessible(page, "Run an image");
    await page.tab.keyboard.sendCharacter(IMAGE);
    await page.tab.keyboard.press("Tab");
    await page.tab.keyboard.sendCharacter("printer");
    await page.tab.keyboard.press("Enter");
    await page.sees(/printer[^]*healthy/);
    await page.click("printer");
    await page.sees(/line 9\b/);
    await accessible(page, "a workload");
    await page.click("Search in the log");
    await page.tab.keyboard.sendCharacter("line 7");
    await page.sees(/^\d+ lines?$/m);
    assert.doesNotMatch(await page.text(), /line 8/);
  });

  await step(t, "a terminal runs a shell in the workload, and is recorded", async () => {
    await page.click("Open a terminal");
    await page.sees(/\/\s#/);
    await page.tab.keyboard.sendCharacter("echo $((6 * 7))x; exit 3");
    await page.tab.keyboard.press("Enter");
    await page.sees(/42x[^]*exited with code 3/);
    await accessible(page, "a terminal");
    assert.match(await n1.ok("audit"), /TerminalService\/Open/);
  });

  await step(t, "a deployment appears with its differences, and can be rolled back", async () => {
    await view(page, "Volumes", /There are no volumes/);
    await view(page, "Applications", /No application yet/);
    for (const release of ["one", "two"]) {
      const file = `${n1.dir}/compose.yaml`;
      await Deno.writeTextFile(file, `services: {web: {image: "${IMAGE}", hostname: ${release}}}`);
      await n1.ok("deploy", "-p", "shop", "-f", file);
    }
    await page.sees(/1 of 1 ready/);
    await page.click("shop");
    await page.sees(/hostname one two/);
    await accessible(page, "an application");
    await page.click("Roll back");
    await page.sees(/Roll shop back to revision 1\?/);
    await page.click("Roll back");
    await page.sees(/rollback to 1[^]*hostname two one/);
  });

  /** The node that runs the ledger's db and then dies, and the one with its mirror. */
  let [dead, heir] = [n1, n1];

  await step(t, "the page of an application has its address first, its copies and its log", async () => {
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, LEDGER);
    await n1.ok("node", "cordon", "n1");
    await n1.ok("deploy", "-p", "ledger", "-f", `${n1.dir}/compose.yaml`);
    await n1.ok("node", "uncordon", "n1");
    [dead, heir] = await untilInSync(cluster, { name: "ledger_data", count: 2 });
    await page.run('location.hash = "#/apps/ledger"');
    await page.sees(/Remove\s+10\.77\.0\.1:8080\s+ledger\/db\.1 moves back to its home node n1 in about/);
    await page.sees(/--to n1"\s+Incidents\s+None[^]*ledger_data\s+2 copies in sync/);
    await page.sees(new RegExp(`db.1 ${dead.name}\\s+opened the ledger`));
  });

  await step(t, "a node's death is one trouble, which says what happens next", async () => {
    await dead.killMachine();
    await page.sees(new RegExp(`${dead.name} is down: [^]*ledger: db is starting on ${heir.name}`));
    await page.sees(new RegExp(`${dead.name} failed\\s+\\w+ [\\d:]+, going on for`));
    await page.sees(new RegExp(`1 of 2 copies in sync[^]*${dead.name} unreachable`));
    await page.sees(new RegExp(`${dead.name} could not be asked[^]*db.1 ${heir.name}\\s+opened the ledger`));
    await accessible(page, "an application in trouble");
    await view(
      page,
      "Cluster",
      /is down: [^\n]*1 service is failing over[^]*the failover, which is automatic/,
    );
    // A forecast, which may have arrived by now, advises to "bring an unreachable one back".
    assert.doesNotMatch(await page.text(), /"db" is down|unreachable/);
    await n1.ok("exec", "ledger/db", "touch", "/tmp/up");
    await page.sees(
      /ledger_data has 1 of 2 copies[^]*Incidents[^]*ledger\/db\s+down for (?!.*so far)/,
    );
    await view(page, "Events", new RegExp(`${dead.name} failed`));
    await view(
      page,
      "Volumes",
      new RegExp(`ledger_data\\s+\\w+\\s+[\\d.]+ (B|KiB|MiB)[^]*${dead.name} missing`),
    );
    await view(page, "Domains", /No workload has a domain/);
  });

  await step(t, "an application is backed up and restored, and its troubles come first", async () => {
    const deploy = async (more: string) => {
      const service = `image: "${IMAGE}", stop_signal: SIGKILL, volumes: ["data:/data"], ${more}`;
      await Deno.writeTextFile(
        `${n1.dir}/compose.yaml`,
        `{services: {db: {${service}}}, volumes: {data: {}}}`,
      );
      return (await n1.cli(["deploy", "-p", "notes", "-f", `${n1.dir}/compose.yaml`])).code;
    };
    assert.equal(await deploy(""), 0);
    await n1.ok("exec", "notes/db", "touch", "/data/before");
    await page.run('location.hash = "#/apps/notes"');
    await page.sees(/notes_data\s+No copy/);
    await page.click("Back up");
    await page.click("Back up now");
    await page.sees(/Backups[^]*notes_data on n[^]*Deployments/);
    await n1.ok("exec", "notes/db", "touch", "/data/after");
    await page.click("Restore");
    await page.click("Restore notes");
    await page.sees(/notes was restored from the backup of/);
    assert.equal(await n1.ok("exec", "notes/db", "ls", "/data"), "before\n");
    assert.equal(await deploy("command: [/missing]"), 1);
    await view(
      page,
      "Cluster",
      /last backup[^]*notes: its last update failed[^]*missing[^]*at risk if another node[^]*Applications[^]*Revision \d[^]*Nodes\s+2/,
    );
  });

  await step(t, "the page follows an agent that restarts", async () => {
    await page.click("Workloads");
    await page.click("printer");
    await page.sees(/line \d+/);
    await n1.end("SIGTERM");
    await page.sees(/connection to n1 is lost/);
    const lastLine = async () => Number((await page.text()).match(/(?<=line )\d+/g)?.at(-1));
    const before = await lastLine();
    await n1.run();
    await until("the log continues", async () => await lastLine() > before);
    await view(page, "Workloads", /^(?![^]*is lost)[^]*printer[^]*healthy/);
  });

  await step(t, "after the restart and a reload, the start page says what has happened", async () => {
    await page.click("Cluster");
    await page.tab.reload();
    await page.sees(/Failed update\s+\w+ [\d:]+[^]*notes: [^\n]*missing/);
    await page.sees(
      new RegExp(`${dead.name} failed\\s+\\w+ [\\d:]+ to [^]*db\\s+down for [^\\n]*\\d`),
    );
    await page.run(axe.source);
    await page.click("Events");
    await page.click("Search");
    await page.tab.keyboard.sendCharacter("ledger/db.1 spawned");
    await page.sees(new RegExp(`spawned from \\S+ ${heir.name}[^]*spawned from \\S+ ${dead.name}`));
    await page.run('location.hash = "#/apps/ledger"');
    await page.click("Log at that time");
    await page.sees(new RegExp(`Until [^]*${dead.name} could not be asked`));
  });

  await step(t, "log out, and the removal of a token, end the session", async () => {
    const sessions = () => JSON.parse(Deno.readTextFileSync(`${n1.dataDir}/${SESSIONS_FILE}`)).length;
    assert.equal(sessions(), 1);
    await page.click("Log out");
    await page.sees(/API token/);
    await until("the agent has closed the session", () => sessions() === 0);
    const token = (await n1.ok("token", "create", "ann", "--role", "read")).trim();
    await logIn(page, token);
    await page.sees(
      / is down\n[^]*db\s+down for[^]*copies in sync[^]*requires a token with the role operate/,
    );
    await page.click("Workloads");
    await page.sees(/printer/);
    await n1.ok("token", "remove", "ann");
    await page.sees(/API token/);
  });

  await step(t, "a token with a scope sees the troubles and the past of its applications only", async () => {
    await logIn(page, (await n1.ok("token", "create", "ci", "--role", "operate", "--scope", "notes")).trim());
    await page.click("Cluster");
    await page.sees(/notes: its last update failed[^]* is down\n[^]*Failed update[^]*notes\/db/);
    assert.doesNotMatch(await page.text(), /ledger|shop|printer|Cannot (show|answer)/);
    await page.click("notes");
    await page.sees(/Failed update[^]*No copy[^]*line \d+/);
  });
});
