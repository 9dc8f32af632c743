import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "../../cluster/nodes.ts";
import { Browser } from "../../support/browser.ts";
import { until } from "../../support/until.ts";

const IMAGES = ["db:1", "db:2", "web:1", "web:2"];
const DIGESTS = new Map(IMAGES.map((image, i) => [image, `sha256:${`${i + 1}`.repeat(64)}`]));
/** Matches a time as the CLI prints it, or as the dashboard shows it. */
const TIME = /\d{4}-\d\d-\d\dT[\d:.]+Z|(?:Yesterday )?\d\d:\d\d:\d\d/g;

/** Returns a database and a web server on n1, each with a volume. */
function shop({ db, web }: { db: string; web: string }) {
  const service = (name: string, imageRef: string, target: string) => ({
    name,
    template: {
      imageRef,
      memory: 64,
      health: { test: ["CMD", "true"] },
      constraints: ["node.name=n1"],
      mounts: [{ type: "volume" as const, source: `shop_${name}`, target }],
    },
  });
  return {
    name: "shop",
    services: [service("db", db, "/var/lib/postgresql/data"), service("web", web, "/uploads")],
  };
}

function warningsIn(text: string): string[] {
  return Array.from(text.matchAll(/^warning: (.*)$/gim), ([, warning]) => warning.replace(TIME, "TIME"));
}

/** Asserts that a dialog has warnings, and that a command has printed the same ones. */
function assertSameWarnings(dialog: string, command: string): void {
  assert.notDeepEqual(warningsIn(dialog), [], dialog);
  assert.deepEqual(warningsIn(dialog), warningsIn(command));
}

Deno.test("the dashboard shows the CLI's warnings and questions before an action", async (t) => {
  const images = {
    ...fakeMachine().images,
    resolve: (image: string) => Promise.resolve(DIGESTS.get(image)!),
  };
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { images } }));
  const { nodes, nodes: [n1] } = cluster;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    for (const [image, digest] of DIGESTS) engine.digests.set(image, digest);
  }
  /** Runs a command at a terminal at which the user says no, and returns its standard error. */
  const cli = async (line: string, expectedCode = 0) => {
    const args = [...line.split(" "), "--api", `127.0.0.1:${n1.running.apiAddress.port}`];
    const { code, out, err } = await runCli(args, { terminal: true, stdin: new Blob(["n\n"]).stream() });
    assert.equal(code, expectedCode, out + err);
    await untilRecordsAgree(nodes);
    return err;
  };
  const running = () =>
    n1.running.cluster.core.replicas("shop").filter(({ workload }) => workload.status === "running")
      .map(({ workload }) => workload.sourceRequest!.imageRef).sort().join();
  const untilRunning = (expected: string) => until(`${expected} run`, () => running() === expected);
  const deploy = async (db: string, web: string) => {
    const request = { application: shop({ db, web }), acceptsLaterData: true };
    const { event } = (await Array.fromAsync(clientOf(n1, AppService).deploy(request))).at(-1)!;
    assert.equal(event.case === "outcome" && event.value.problem, "");
    await untilRunning(`${db},${web}`);
    await untilRecordsAgree(nodes);
  };
  await deploy("db:1", "web:1");
  for (const name of ["shop_db", "shop_web"]) {
    await Deno.mkdir(`${n1.dataDir}/volumes/${name}/data`, { recursive: true });
  }

  await using browser = await Browser.start();
  const url = `http://127.0.0.1:${n1.running.httpAddress.port}/#/apps/shop`;
  const page = await browser.open(url, { width: 1280, height: 2400 });
  /** Clicks a button in the list item that matches `item`, such as the card of a service. */
  const clickIn = (item: RegExp, label: string) =>
    until(`${item} has "${label}"`, async () =>
      await page.run(`(() => {
        const button = [...document.querySelectorAll("li button")].find((each) =>
          each.innerText.trim() === ${JSON.stringify(label)} && ${item}.test(each.closest("li").innerText));
        button?.click();
        return button !== undefined;
      })()`) === true);
  const dialogText = async () => String(await page.run("document.querySelector('dialog').innerText"));
  const canConfirm = () =>
    page.run(
      "!document.querySelector('dialog [type=submit]').disabled && document.querySelector('dialog form').checkValidity()",
    );
  const closeDialog = async () => {
    await page.click("Cancel");
    await page.tab.waitForFunction("document.querySelector('dialog') === null");
  };
  const typeReplicas = async (count: string) => {
    await page.tab.waitForSelector("dialog[open] [name=replicas]");
    await page.run("document.querySelector('dialog [name=replicas]').select()");
    await page.tab.keyboard.type(count);
  };
  let updates = 0;
  /** Changes the cluster, and waits until the page behind the dialog shows that. */
  const updateCluster = async () => {
    const name = `other-${++updates}`;
    const { id } = await n1.running.calls.spawn(
      create(VmSpawnRequestSchema, { name, imageRef: "web:1", memory: 64 }),
    );
    await witness.sees(new RegExp(name));
    await n1.running.calls.stop(id);
  };
  const witness = await browser.open(url.replace("apps/shop", "workloads"));

  await t.step("scaling a database to 2 is refused", async () => {
    await clickIn(/^db/, "Scale");
    await typeReplicas("2");
    await page.sees(/same PostgreSQL data/);
    await updateCluster();
    assert.equal(await canConfirm(), false);
    const [refusal] = /^Cannot scale.*$/m.exec(await dialogText())!;
    assert((await cli("scale shop/db=2 --yes", 1)).includes(refusal));
    await closeDialog();
  });

  await t.step("a second writer needs an answer to the CLI's question", async () => {
    await clickIn(/^web/, "Scale");
    await page.sees(/Nothing will change/);
    await typeReplicas("2");
    await page.sees(/Let the replicas write/);
    assert.equal(await canConfirm(), false);
    const [, risk, question] = /^(2 replicas of "web".*)\.\s+(Let .*\?)/m.exec(await dialogText())!;
    const asked = await cli("scale shop/web=2", 1);
    assert(asked.includes(risk) && asked.includes(question), asked);
    assert.deepEqual(warningsIn(await dialogText()), warningsIn(asked));
    await page.click(question);
    await updateCluster();
    await page.click("Scale");
    await page.sees(/web has 2 replicas/);
    assert.equal(running(), "db:1,web:1,web:1");
    await deploy("db:1", "web:1");
  });

  await t.step("one service stops, starts and restarts, and the other is not touched", async () => {
    const generations = () =>
      Object.fromEntries(
        n1.running.cluster.core.replicas("shop").filter(({ workload }) => workload.status === "running")
          .map(({ workload }) => [workload.sourceRequest!.replica!.service, workload.generation]),
      );
    const { db } = generations();
    await clickIn(/^web/, "Stop");
    await page.sees(/web will be down until the next start/);
    await updateCluster();
    await page.click("Stop web");
    await page.sees(/web was stopped/);
    assert.equal(running(), "db:1");
    await clickIn(/^web/, "Start");
    await page.click("Start web");
    await page.sees(/web was started/);
    await untilRunning("db:1,web:1");
    const { web } = generations();
    await clickIn(/^web/, "Restart");
    await page.sees(/web will be down while its only replica restarts/);
    await page.click("Restart web");
    await page.sees(/web was restarted/);
    assert.deepEqual(generations(), { db, web: web + 1n });
  });

  await t.step("Restart all names each service that will be down", async () => {
    await page.click("Restart all");
    await page.sees(/db will be down while its only replica restarts[^]*web will be down while/);
    await closeDialog();
  });

  await t.step("a rollback of the database names the downtime", async () => {
    await deploy("db:2", "web:1");
    await clickIn(/^1\s/, "Roll back");
    await page.sees(
      /db will be down until its new replica is ready[^]*Start the earlier image on the present data\?/,
    );
    const shown = await dialogText();
    assert.doesNotMatch(shown, /web will be down|Weaken/);
    assert.equal(await canConfirm(), false);
    await page.click("Start the earlier image on the present data?");
    await updateCluster();
    await page.click("Roll back");
    await page.sees(/shop was rolled back to revision 1/);
    await untilRunning("db:1,web:1");
    await deploy("db:2", "web:1");
    assertSameWarnings(shown, await cli("rollback shop 1 --yes"));
  });

  await t.step("a restore says what will be gone", async () => {
    await page.click("Back up");
    await page.sees(/the backup will contain shop_db, shop_web/);
    await page.click("Back up now");
    await page.sees(/shop is backed up/);
    await page.click("Restore");
    await page.sees(/everything written since (Yesterday )?\d\d:\d\d:\d\d will be gone from the application/);
    assert.doesNotMatch(await dialogText(), /stay stopped/);
    await closeDialog();
  });

  await t.step(
    "a restore after an update warns, and the stopped service has its reason and a button",
    async () => {
      await deploy("db:1", "web:2");
      await page.click("Restore");
      await page.sees(/web will stay stopped .* has the image web:2, but the backup was made with web:1/);
      const shown = await dialogText();
      await updateCluster();
      await page.click("Restore shop");
      await page.sees(/shop was restored/);
      await page.sees(
        /Services[^]*a restore has left it stopped[^]*Replicas[^]*a restore has left it stopped/,
      );
      assert.doesNotMatch(await page.text(), /Replicas[^]*stopped on request/);
      assertSameWarnings(shown, await cli("backup restore shop"));
      await clickIn(/^web/, "Start");
      await page.sees(/may migrate the restored data/);
      await page.click("Start web");
      await untilRunning("db:1,web:2");
      await page.tab.waitForFunction("document.querySelector('dialog') === null");
    },
  );

  await t.step("a single workload's restart, move and removal say what will happen", async () => {
    await n1.running.calls.spawn(
      create(VmSpawnRequestSchema, { name: "solo", imageRef: "web:1", memory: 64 }),
    );
    await page.run('location.hash = "#/workloads/solo"');
    await page.sees(/solo\s+running/);
    const place = () => n1.running.cluster.view.find("solo").nodeId;
    const { identity: { nodeId: target } } = nodes.find(({ identity }) => identity.nodeId !== place())!;
    await page.click("Restart");
    await page.sees(/solo will be down until it runs again\. It keeps its files/);
    await page.click("Restart");
    await page.sees(/solo was restarted/);

    await page.click("Move");
    await page.sees(/solo will move to another node/);
    await page.tab.select("dialog [name=to]", target);
    await page.sees(/solo will move to n[12],/);
    await updateCluster();
    assert.equal(await page.run("document.querySelector('dialog [name=to]').value"), target);
    await page.click("Move");
    await page.sees(/solo was moved/);
    await until("solo is on the other node", () => place() === target);

    await page.click("Stop");
    await page.sees(/Warning: solo will be deleted, with all files that are not in a volume/);
    await page.click("Stop solo");
    await page.sees(/This workload was stopped/);
  });

  await t.step("a cordon warns if no other node accepts workloads", async () => {
    await page.run('location.hash = "#/nodes/n2"');
    await page.click("Cordon");
    await page.sees(/n2 will get no new workloads/);
    assert.deepEqual(warningsIn(await dialogText()), []);
    await page.click("Cordon");
    await page.tab.waitForFunction("document.querySelector('dialog') === null");
    await page.sees(/Uncordon/);
    await page.run('location.hash = "#/nodes/n1"');
    await page.click("Cordon");
    await page.sees(/It keeps the 2 workloads that it has\s+Warning: no other node accepts new workloads/);
    await closeDialog();
    await cli("node uncordon n2");
  });

  await t.step("a drain names what cannot move", async () => {
    await page.run('location.hash = "#/nodes/n1"');
    await page.click("Drain");
    await page.sees(/shop\/db.1, shop\/web.1 will stay on n1: no other node can run it/);
    const shown = await dialogText();
    await closeDialog();
    assertSameWarnings(shown, await cli("node drain n1", 1));
    await cli("node uncordon n1");
  });

  await t.step("a removal names the data that it deletes", async () => {
    await page.run('location.hash = "#/apps/shop"');
    await page.click("Remove");
    await page.sees(/the data in shop_db.* will be kept/);
    assert.deepEqual(warningsIn(await dialogText()), []);
    await page.click("Also delete its volumes");
    await page.sees(/all data in shop_db, shop_web will be deleted/);
    const shown = await dialogText();
    await closeDialog();
    assertSameWarnings(shown, await cli("remove shop --volumes"));
  });
});
