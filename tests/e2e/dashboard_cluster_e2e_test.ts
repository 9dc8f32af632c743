import assert from "node:assert/strict";
import axe from "axe-core";
import { SESSIONS_FILE } from "../../agent/api/http/logins.ts";
import { Browser, type Page } from "../support/browser.ts";
import { until } from "../support/until.ts";
import { busyboxImage } from "../support/images.ts";
import { LiveCluster, step } from "./live_cluster.ts";

const IMAGE = "test/page:1";
const SCRIPT = 'i=0; while :; do i=$((i+1)); echo "line $i"; sleep 0.2; done';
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

Deno.test("the dashboard shows and changes a cluster in Chromium", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1, , n3] = cluster.agents;
  const config = {
    Cmd: ["/bin/sh", "-c", SCRIPT],
    Healthcheck: { Test: ["CMD", "/bin/true"], Interval: 1e9 },
  };
  await n1.load(busyboxImage({ config }), IMAGE);
  await using browser = await Browser.start((...command) => n1.host.spawn(...command));
  const page = await browser.open((await n1.ok("dashboard")).trim());

  await step(t, "a link from the command line logs in", async () => {
    await page.sees(/3 all live[^]*n3/);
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
    await page.sees(/\d+ lines/);
    assert.doesNotMatch(await page.text(), /line 8/);
  });

  await step(t, "a terminal runs a shell in the workload, and is recorded", async () => {
    await page.click("Open a terminal");
    await page.sees(/\/\s#/);
    await page.tab.keyboard.sendCharacter("echo $((6 * 7))x; exit 3");
    await page.tab.keyboard.press("Enter");
    await page.sees(/42x[^]*ended with exit code 3/);
    await accessible(page, "a terminal");
    assert.match(await n1.ok("audit"), /TerminalService\/Open/);
  });

  await step(t, "a deployment appears with its differences, and can be rolled back", async () => {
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

  await step(t, "a lost node is shown", async () => {
    await n3.killMachine();
    await view(page, "Cluster", /Needs attention[^]*n3[^]*failed/);
    await view(page, "Events", /n3 failed/);
    await view(page, "Volumes", /There are no volumes/);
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
    await page.click("Back up");
    await page.click("Back up now");
    await page.sees(/Backups[^]*notes_data on n[^]*Deployments/);
    await n1.ok("exec", "notes/db", "touch", "/data/after");
    await page.click("Restore");
    await page.click("Restore notes");
    await page.sees(/notes was restored from the backup of/);
    assert.equal(await n1.ok("exec", "notes/db", "ls", "/data"), "before\n");
    assert.equal(await deploy("command: [/missing]"), 1);
    await view(page, "Cluster", /Needs attention[^]*notes[^]*missing[^]*(warning|critical)[^]*Nodes\s+2/i);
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

  await step(t, "log out, and the removal of a token, end the session", async () => {
    const sessions = () => JSON.parse(Deno.readTextFileSync(`${n1.dataDir}/${SESSIONS_FILE}`)).length;
    assert.equal(sessions(), 1);
    await page.click("Log out");
    await page.sees(/API token/);
    await until("the agent has closed the session", () => sessions() === 0);
    const token = (await n1.ok("token", "create", "ann", "--role", "read")).trim();
    await page.run("document.querySelector('input').focus()");
    await page.tab.keyboard.sendCharacter(token);
    await page.tab.keyboard.press("Enter");
    await page.sees(/printer/);
    await n1.ok("token", "remove", "ann");
    await page.sees(/API token/);
  });
});
