/** With `PICTURES=DIRECTORY`, this test also saves a picture of every page and dialog in every appearance. */

import assert from "node:assert/strict";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { serviceVolumeName, slotId, slotVolumeName } from "../../../runtime/volumes/generated_names.ts";
import { clientOf, isolate, startNodes, untilRecordsAgree } from "../../cluster/nodes.ts";
import { type Appearance, Browser, type Page } from "../../support/browser.ts";
import { until } from "../../support/until.ts";

const ROOT = "the-token-in-the-data-dir";
const PICTURES = Deno.env.get("PICTURES");
/** Cards and rows outside the window are not drawn, so the windows are tall. */
const DESK: Appearance = { width: 1280, height: 2400 };
const PHONE: Appearance = { width: 320, height: 4200 };
/** Windows with the heights of real screens. */
const SCREENS: Appearance[] = [{ ...PHONE, height: 640 }, { ...DESK, height: 800 }];
const DB_IMAGE = "registry.example.org/a_very_long_name_of_an_organization/postgres_with_extensions:17";

/** Each page, with a text that it shows once it has loaded. */
const PAGES: Record<string, RegExp> = {
  "": /services are running[^]*Revision[^]*Latest events/,
  "apps": /Revision/,
  "apps/shop": /Used from[^]*Deployments/,
  "workloads": /blog/,
  "workloads/blog": /Limits/,
  "nodes/n1": /Allocated/,
  "events": /started on/,
  "volumes": /Newest backup/i,
  "domains": /Domains\s+\S/,
};

/** Each dialog: its page, the label of its button, and a text that it shows once it has loaded. */
const DIALOGS: [route: string, label: string, shows: RegExp][] = [
  ["workloads", "Run an image", /many more options/],
  ["apps/shop", "Scale", /Nothing will change/],
  ["apps/shop", "Stop", /until the next start/],
  ["apps/shop", "Restart all", /only replica restarts/],
  ["apps/shop", "Back up", /will contain \/var\/lib\/db of shop\/db, \/var\/log of shop\/db/],
  ["apps/shop", "Restore", /will be gone/],
  ["apps/shop", "Roll back", /back to revision \d\?[^]*replicas/],
  ["apps/shop", "Remove", /the data in \/var\/l.* will be kept/],
  ["workloads/blog", "Move", /will move|Cannot move/],
  ["nodes/n1", "Drain", /will stay on n1/],
];

/** The labels of the buttons that start an action. */
const ACTIONS =
  /^(Run an image|Scale|Restart|Restart all|Remove|Start|Stop|Move|Back up|Restore|Roll back|Cordon|Drain|Renew|Open a terminal)$/;

async function visit(page: Page, route: string, shows: RegExp = PAGES[route]): Promise<void> {
  await page.run('location.hash = "#/none"');
  await page.sees(/no such page/);
  await page.run(`location.hash = ${JSON.stringify(`#/${route}`)}`);
  await page.sees(shows);
}

async function actionsOn(page: Page): Promise<string[]> {
  const labels = await page.run(
    "[...document.querySelectorAll('main button')].map((each) => each.textContent)",
  );
  return [...new Set(labels as string[])].filter((label) => ACTIONS.test(label)).sort();
}

async function logIn(page: Page, token: string): Promise<void> {
  await page.run("localStorage.clear()");
  await page.tab.reload();
  await page.tab.waitForSelector(".login input");
  await page.run("document.querySelector('input').focus()");
  await page.tab.keyboard.sendCharacter(token);
  await page.tab.keyboard.press("Enter");
  await page.tab.waitForSelector("main.connected");
}

/** Returns the elements that stick out of the window, or whose content is cut off at the edge of their card. */
function overflowsOn(page: Page, { width }: Appearance): Promise<unknown> {
  return page.run(
    `[...document.querySelectorAll("main, dialog, nav a, main :is(.card, .panel, .tiles > div, .revisions > li, tbody tr)")]
    .filter((each) => each.getBoundingClientRect().right > ${width} || each.scrollWidth > each.clientWidth + 1)
    .map((each) => each.tagName + " " + each.textContent.slice(0, 60))`,
  );
}

/** Saves a picture in each colour scheme, if pictures are wanted. */
async function takePictures(page: Page, { name, look }: { name: string; look: Appearance }): Promise<void> {
  for (const scheme of PICTURES === undefined ? [] : ["light", "dark"] as const) {
    await page.show({ ...look, scheme });
    const file = `${look.width}-${scheme}-${name.replace(/\W/g, "-")}.png`;
    await Deno.writeFile(`${PICTURES}/${file}`, await page.tab.screenshot());
  }
}

/** Makes the kernel count more busy time than its two CPUs have, as it can over a short interval. */
function overcountCpus(): Disposable {
  const read = Deno.readTextFileSync;
  Deno.readTextFileSync = (path) => {
    if (path !== "/proc/stat") return read(path);
    const ticks = Math.round(2 * 1.14 * Date.now() / 10);
    return `cpu  ${ticks} 0 0 0 0 0 0 0\ncpu0 0\ncpu1 0\n`;
  };
  return { [Symbol.dispose]: () => void (Deno.readTextFileSync = read) };
}

Deno.test("the dashboard's pages say what is true, and offer what the token permits", async (t) => {
  using _overcounted = overcountCpus();
  await using cluster = await startNodes(["n2", "n1", "n3"], (name) => ({
    isEnrolled: true,
    config: { proofIntervalMs: 1_000 },
    parts: { token: name === "n1" ? ROOT : undefined },
  }));
  const { nodes, nodes: [n2, n1, n3] } = cluster;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    engine.declared.set(DB_IMAGE, ["/var/lib/db"]);
  }
  const run = async (line: string) => {
    const api = `127.0.0.1:${n1.running.apiAddress.port}`;
    const { code, out, err } = await runCli([...line.split(" "), "--api", api], {
      env: { HYPERCORE_TOKEN: ROOT },
    });
    assert.equal(code, 0, out + err);
    return out.trim();
  };
  const service = (name: string, node: string, template: object) => ({
    name,
    template: {
      memory: 64,
      health: { test: ["CMD", "true"], startIntervalMs: 1_000 },
      constraints: [`node.name=${node}`],
      ...template,
    },
  });
  const web = service("web", "n3", {
    imageRef: "web:1",
    ports: { 80: 80, 443: 80 },
    domains: ["shop.example.org"],
  });
  const logVolume = serviceVolumeName({ application: "shop", service: "db" }, "/var/log");
  const asRoot = { headers: { authorization: `Bearer ${ROOT}` } };
  for (const mounts of [[], [{ type: "volume", source: logVolume, target: "/var/log" }]]) {
    const services = [service("db", "n1", { imageRef: DB_IMAGE, mounts }), web];
    const events = clientOf(n1, AppService).deploy({ application: { name: "shop", services } }, asRoot);
    const { event } = (await Array.fromAsync(events)).at(-1)!;
    assert.equal(event.case === "outcome" && event.value.problem, "");
  }
  await run("spawn web:1 --name blog --memory 64 --node n2");
  // The fake engine creates no directory for a volume.
  const volume = slotVolumeName(slotId({ application: "shop", service: "db", slot: 1 }), "/var/lib/db");
  for (const name of [volume, logVolume]) {
    await Deno.mkdir(`${n1.dataDir}/volumes/${name}/data`, { recursive: true });
  }
  await clientOf(n1, AppService).backup({ application: "shop" }, asRoot);
  await until("usage is counted", async () => /^shop /m.test(await run("usage shop")));
  await using browser = await Browser.start();
  const page = await browser.open(`http://127.0.0.1:${n1.running.httpAddress.port}/`, DESK);
  await logIn(page, ROOT);

  await t.step("a workload's page opens by its name, and calls only a stopped workload stopped", async () => {
    await visit(page, "workloads/shop%2Fdb.1", /shop\/db\.1\s+healthy/);
    await visit(page, "workloads/typo", /No workload has this name or id now/);
    await run("spawn web:1 --name brief --memory 64");
    await visit(page, "workloads/brief", /brief\s+running/);
    await run("rm --force brief");
    await page.sees(/This workload was stopped/);
  });

  await t.step("volumes are named by their paths, and backups are dated like everything else", async () => {
    await visit(page, "volumes", /\/var\/lib\/db of shop\/db/);
    assert.doesNotMatch(await page.text(), /shop\.db/);
    await visit(
      page,
      "apps/shop",
      /Backups[^]*\/var\/lib\/db of shop\/db, .* on n\d.*\s+(Yesterday )?\d\d:\d\d:\d\d\s+Restore/,
    );
    await page.sees(/Copies of its data\s+Directory \/var\/lib\/db of shop\/db/);
    await page.sees(/Deployments[^]*mounts .*source=\/var\/log of shop\/db/);
    assert.doesNotMatch(await page.text(), /shop\.db/);
  });

  await t.step("a node's CPU load is at most 100 %", async () => {
    await visit(page, "nodes/n1", /CPU\s+[1-9]\d* %[^]*Allocated/);
    assert.match(await page.text(), /CPU\s+100 %[^]*Allocated/);
    await visit(page, "", /Load[^]*CPU\s+100 % of 6 CPUs/);
  });

  await t.step("the start page counts a service that is scaled to 0", async () => {
    await visit(page, "", /All 3 services are running/);
    await run("scale shop/web=0");
    await page.sees(/2 of 3 services are running\. shop\/web is scaled to 0\.[^]*no replicas/);
    await visit(page, "apps/shop");
    await page.run(
      "[...document.querySelectorAll('.card')].find((each) => each.innerText.startsWith('web')).querySelector('button:last-child').click()",
    );
    await page.tab.locator("dialog input[name=replicas]").fill("1");
    await run("scale shop/web=2");
    await page.sees(/2 of 2 ready/);
    await page.click("Scale");
    await page.sees(/web has 1 replica\b/);
  });

  await t.step("every page fits a phone and a desktop", async () => {
    const overflows: Record<string, unknown> = {};
    for (const look of [PHONE, DESK]) {
      for (const route of Object.keys(PAGES)) {
        await page.show(look);
        await visit(page, route);
        overflows[`${look.width} ${route}`] = await overflowsOn(page, look);
        await takePictures(page, { name: route || "start", look });
      }
    }
    assert.deepEqual(overflows, Object.fromEntries(Object.keys(overflows).map((key) => [key, []])));
  });

  await t.step("a figure stays on the line of its label on a phone", async () => {
    await page.show(PHONE);
    await visit(page, "workloads");
    const heights = await page.run(`["Memory", "Requests"].map((title) =>
      document.querySelector("td[data-title=" + title + "]").getBoundingClientRect().height)`) as number[];
    assert(heights[1] < 1.5 * heights[0], String(heights));
  });

  await t.step("every dialog fits a phone and a desktop, and names volumes by their paths", async () => {
    for (const look of SCREENS) {
      for (const [route, label, shows] of DIALOGS) {
        // Only the height may change while the dialog is open. A change between phone and desktop reloads the page.
        await page.show({ ...look, height: 2 * PHONE.height });
        await visit(page, route);
        await page.click(label);
        await page.show(look);
        await page.sees(shows);
        await page.sees(/^(?![^]*shop\.db)/);
        assert.deepEqual(await overflowsOn(page, look), [], label);
        await takePictures(page, { name: `dialog ${label}`, look });
        await page.click("Cancel");
      }
    }
  });

  await t.step("the login page fits a phone and a desktop, with the reason of a failed login", async () => {
    await page.click("Log out");
    await page.sees(/API token/);
    for (const look of SCREENS) {
      await page.show(look);
      await page.tab.locator(".login input").fill("wrong");
      await page.click("Log in");
      await page.tab.waitForSelector(".login [role=alert]");
      assert.deepEqual(await overflowsOn(page, look), []);
      await takePictures(page, { name: "login", look });
    }
    await page.show(DESK);
    await logIn(page, ROOT);
  });

  await t.step("the role read is offered no action", async () => {
    await visit(page, "nodes/n1");
    assert.deepEqual(await actionsOn(page), ["Cordon", "Drain"]);
    await logIn(page, await run("token create viewer --role read"));
    for (const route of Object.keys(PAGES)) {
      await visit(page, route, route === "apps/shop" ? /Backups[^]* on n\d[^]*Deployments/ : undefined);
      assert.deepEqual(await actionsOn(page), [], route);
    }
  });

  await t.step("a token with a scope gets its own actions, and no claims about other workloads", async () => {
    const token = await run("token create tenant --role operate --scope shop");
    await logIn(page, token);
    await visit(page, "workloads/blog", /Your token sees only the workloads of “shop”/);
    await visit(page, "nodes/n2", /No workload of “shop” runs on this node/);
    assert.deepEqual(await actionsOn(page), []);
    await visit(page, "apps/shop");
    const actions = await actionsOn(page);
    assert.deepEqual([actions.includes("Scale"), actions.includes("Back up")], [true, false]);
    await run("token update tenant --data");
    await logIn(page, token);
    await visit(page, "apps/shop", /Back up[^]*Restore/);
  });

  await t.step("a token with a scope gets the plans of its actions", async () => {
    for (const [route, label, shows] of DIALOGS.filter(([route]) => route === "apps/shop")) {
      await visit(page, route);
      await page.click(label);
      await page.sees(shows);
      await page.click("Cancel");
    }
  });

  await t.step("an application's usage has its totals, and names the gap of a lost node", async () => {
    await visit(page, "apps/shop", /Usage[^]*until now\s+Running\s+[\d.]+ hours\s+CPU\s+[\d.]+ seconds/);
    assert.doesNotMatch(await page.text(), /Gap:/);
    await untilRecordsAgree(nodes);
    isolate(n3, [n1, n2]);
    await page.sees(/Gap: the usage on node "n3" from .* is missing: /);
    await page.click("Last month");
    await page.sees(/No usage is recorded from/);
  });
});
