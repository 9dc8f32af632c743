import assert from "node:assert/strict";
import { createClient, type Interceptor } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { startNodes, type TestNode } from "../../cluster/nodes.ts";
import { Browser, type Page } from "../../support/browser.ts";
import { until } from "../../support/until.ts";

const TOKEN = "the-local-token-of-this-test";

function transportTo({ running }: TestNode, token: string) {
  const withToken: Interceptor = (next) => (request) => {
    request.header.set("authorization", `Bearer ${token}`);
    return next(request);
  };
  const baseUrl = `http://127.0.0.1:${running.httpAddress.port}`;
  return createConnectTransport({ baseUrl, httpVersion: "1.1", interceptors: [withToken] });
}

async function write({ engine }: TestNode, text: string): Promise<void> {
  engine.writeLog((await engine.list()).find(({ image }) => image === "shop:1")!.id, text);
}

async function type(page: Page, field: string, text: string): Promise<void> {
  await page.click(field);
  await page.run("document.activeElement.select()");
  await page.tab.keyboard.press("Backspace");
  if (text !== "") await page.tab.keyboard.sendCharacter(text);
}

async function linesOf(page: Page): Promise<string[]> {
  return await page.run(
    "[...document.querySelectorAll('.lines code')].map((each) => each.textContent)",
  ) as string[];
}

Deno.test("the dashboard finds what exists, and opens every link", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ parts: { token: TOKEN } }));
  const [n1, n2, n3] = cluster.nodes;
  const transport = transportTo(n1, TOKEN);
  const services = [["web", "n2"], ["db", "n3"]].map(([name, node]) => (
    { name, template: { imageRef: "shop:1", node, memory: 64 } }
  ));
  await Array.fromAsync(
    createClient(AppService, transport).deploy({ application: { name: "shop", services } }),
  );
  const requests = Array.from({ length: 2_600 }, (_, n) => `request ${n}`);
  await write(n2, `order [7.*] was \x1b[1mlost\x1b[m\n${requests.join("\n")}\n`);

  const origin = `http://127.0.0.1:${n1.running.httpAddress.port}/`;
  await using browser = await Browser.start();
  const page = await browser.open(origin, { width: 1280, height: 1600 });
  const openLink = async (token: string) => {
    const { code } = await createClient(DashboardService, transportTo(n1, token)).createLogin({});
    await page.run(`location.href = "${origin}#login=${code}"`);
  };
  const go = (route: string) => page.run(`location.hash = "#/${route}"`);
  /** Causes an update of the cluster. */
  const update = async (name: string) => {
    const spawn = { name, imageRef: "other:1", memory: 64, node: "n1" };
    await createClient(ClusterService, transport).spawn(spawn);
  };

  await t.step("a fresh login link logs in a tab that is open", async () => {
    await page.sees(/API token/);
    await openLink(TOKEN);
    await page.sees(/3 live/);
    assert.equal(page.tab.url(), `${origin}#/`);
  });

  await t.step("a table finds a replica by its name, also after an update of the cluster", async () => {
    await go("workloads");
    await page.sees(/shop\/db\.1/);
    await type(page, "Search", "shop/web.1");
    await update("other");
    await page.sees(/1 of 3[^]*shop\/web\.1/);
  });

  await t.step("a percent sign in the address is part of the name", async () => {
    await go("apps/100%");
    await page.sees(/100%/);
    await page.tab.reload();
    await page.sees(/100%/);
  });

  await t.step("older lines load back to the first, without a gap", async () => {
    await go("apps/shop");
    await page.sees(/request 2599/);
    for (const first of [1600, 1100, 600, 100]) {
      await page.click("Load older lines");
      await page.sees(new RegExp(`request ${first}\\b`));
      assert.deepEqual(await linesOf(page), requests.slice(first, first + 2_000));
    }
    await page.click("Load older lines");
    await page.sees(/was lost/);
    assert.doesNotMatch(await page.text(), /Load older lines/);
    await page.click("Newest");
    await write(n2, "request 2600\n");
    await page.sees(/request 2600/);
  });

  await t.step("a log line keeps the text before a carriage return, and has no escapes", async () => {
    await write(n2, "disk failed\rretrying \x1b]0;title\x07\x1b[38:5:9mnow\x1b(B\x1b[m\x07\r\n");
    await page.sees(/retrying/);
    assert.equal((await linesOf(page)).at(-1), "disk failed\nretrying now");
  });

  await t.step("the search finds an old line literally, and then new ones", async () => {
    await type(page, "Search in the log", "[7.*] WAS lost");
    await page.sees(/1 line\b/);
    await update("another");
    await write(n3, "order 77 was lost\nagain: [7.*] was lost\n");
    await page.sees(/2 lines/);
    assert.deepEqual(await linesOf(page), ["order [7.*] was lost", "again: [7.*] was lost"]);
    assert.equal(await page.run("document.querySelector('.lines mark').textContent"), "[7.*] was lost");
    await type(page, "Search in the log", "absent");
    await page.sees(/No stored line contains “absent”/);
  });

  await t.step("a link of a token with a scope replaces the session, which can search", async () => {
    const { token } = await createClient(TokenService, transport).create({
      name: "ci",
      role: "operate",
      scope: "shop",
    });
    await go("workloads");
    await page.sees(/another/);
    await openLink(token);
    await until("the link is redeemed", () => page.tab.url() === `${origin}#/`);
    await page.sees(/shop/);
    await go("workloads");
    await page.sees(/shop\/web\.1/);
    assert.doesNotMatch(await page.text(), /another/);
    await go("apps/shop");
    await type(page, "Search in the log", "order [");
    await page.sees(/1 line\b[^]*was lost/);
  });

  await t.step("a node that is down is named, and does not count as no match", async () => {
    await n3[Symbol.asyncDispose]();
    await until(
      "n1 misses n3",
      () => ["left", "failed"].includes(n1.running.cluster.core.lifeOf(n3.identity.nodeId)!),
    );
    await type(page, "Search in the log", "again:");
    await page.sees(/n3 could not be asked: the node is down[^]*the lines on n3 were not searched/);
    assert.doesNotMatch(await page.text(), /No stored line/);
  });
});
