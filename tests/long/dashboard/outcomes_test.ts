import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import { endStreamFlag } from "@connectrpc/connect/protocol-connect";
import { KeptActions } from "../../../agent/api/http/kept_actions.ts";
import { Backups } from "../../../agent/storage/backups/backups.ts";
import { loweringRefusal } from "../../../agent/storage/volumes/core/mirroring.ts";
import { Replacements } from "../../../agent/storage/volumes/replacements.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { fakeMachine, startNodes } from "../../cluster/nodes.ts";
import { Browser, type Page } from "../../support/browser.ts";
import { until } from "../../support/until.ts";

const TOKEN = "0123456789abcdef0123456789abcdef";
const DIGEST = `sha256:${"1".repeat(64)}`;
/** Each window has two streams, and a browser opens six HTTP/1.1 connections to a host. */
const WINDOWS = 7;

const template = {
  imageRef: "web:1",
  memory: 64,
  health: { test: ["CMD", "true"] },
  constraints: ["node.name=n1"],
};
const SHOP = {
  name: "shop",
  services: [
    {
      name: "db",
      template: { ...template, mounts: [{ type: "volume", source: "shop_db", target: "/data" }] },
    },
    { name: "web", template },
  ],
};

/** Relays a port on loopback. While it is down, it closes all connections. */
async function startRelay(target: number) {
  const sockets = new Set<net.Socket>();
  let isDown = false;
  const server = net.createServer((near) => {
    if (isDown) return void near.destroy();
    const far = net.connect(target, "127.0.0.1");
    for (const [from, to] of [[near, far], [far, near]]) {
      sockets.add(from);
      from.on("error", () => to.destroy()).on("close", () => sockets.delete(from)).pipe(to);
    }
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const setDown = (down: boolean) => {
    isDown = down;
    if (down) sockets.forEach((socket) => socket.destroy());
  };
  return {
    origin: `http://127.0.0.1:${(server.address() as net.AddressInfo).port}`,
    setDown,
    async [Symbol.asyncDispose]() {
      setDown(true);
      await once(server.close(), "close");
    },
  };
}

/** A point at which the agent waits until the test opens it. */
class Gate implements Disposable {
  readonly #opened = Promise.withResolvers<void>();
  #isReached = false;

  readonly pass = (): Promise<void> => {
    this.#isReached = true;
    return this.#opened.promise;
  };

  async reached(): Promise<void> {
    await until("the action has begun", () => this.#isReached);
  }

  open(): void {
    this.#opened.resolve();
  }

  [Symbol.dispose](): void {
    this.open();
  }
}

/** Replaces a method until the result is disposed. */
function replace<T, K extends keyof T>(object: T, key: K, make: (original: T[K]) => T[K]): Disposable {
  const original = object[key];
  object[key] = make(original);
  return { [Symbol.dispose]: () => void (object[key] = original) };
}

async function type(page: Page, name: string, text: string): Promise<void> {
  await page.tab.waitForSelector(`dialog[open] [name=${name}]`);
  await page.run(`document.querySelector("dialog [name=${name}]").select()`);
  await page.tab.keyboard.sendCharacter(text);
}

/** Answers the questions of the open dialog, and confirms it. */
async function confirm(page: Page): Promise<void> {
  await page.tab.waitForSelector("dialog[open] [type=submit]:enabled");
  await page.run(`document.querySelectorAll("dialog [type=checkbox]:invalid").forEach((box) => box.click())`);
  await page.run(`document.querySelector("dialog [type=submit]").click()`);
}

async function scaleWeb(page: Page, replicas: number): Promise<void> {
  await page.sees(/web\s+\d of \d ready/);
  await page.run(`[...document.querySelectorAll(".card button")]
    .findLast((button) => button.textContent === "Scale").click()`);
  await type(page, "replicas", String(replicas));
}

async function logIn(page: Page): Promise<void> {
  await page.click("API token");
  await page.tab.keyboard.sendCharacter(TOKEN);
  await page.click("Log in");
  await page.sees(/Log out/);
}

Deno.test("an action of the dashboard has a visible outcome", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(DIGEST) };
  const parts = { token: TOKEN, images } as never;
  await using cluster = await startNodes(["n1", "n2"], () => ({ config: { insecure: false }, parts }));
  const [{ engine, running, dataDir }] = cluster.nodes;
  for (const { engine } of cluster.nodes) {
    engine.onExec = withoutShell();
    engine.digests.set("web:1", DIGEST);
  }
  const call = async (path: string, body: unknown) => {
    const response = await fetch(`http://127.0.0.1:${running.httpAddress.port}${path}`, {
      method: "POST",
      headers: { authorization: `Bearer ${TOKEN}`, "content-type": "application/json" },
      body: JSON.stringify(body),
    });
    assert.equal(response.status, 200, await response.text());
  };
  await call("/hypercore.v1.AppService/Deploy", { application: SHOP });
  await Deno.mkdir(`${dataDir}/volumes/shop_db/data`, { recursive: true });
  const file = `${dataDir}/volumes/shop_db/data/text`;
  await Deno.writeTextFile(file, "backed up");

  await using relay = await startRelay(running.httpAddress.port);
  await using browser = await Browser.start();
  const open = () => browser.open(`${relay.origin}/#/apps/shop`, { width: 1280, height: 2400 });
  let page = await open();
  await logIn(page);
  const go = (hash: string) => page.run(`location.hash = "${hash}"`);
  const step = (name: string, test: () => Promise<void>) =>
    t.step(name, async () => {
      await go("#/apps/shop");
      await page.tab.reload();
      await page.sees(/Back up/);
      await test();
    });
  const holdEngine = (gate: Gate) => replace(engine, "onStep", () => gate.pass);
  const holdRestore = (gate: Gate) =>
    replace(Replacements.prototype, "offer", (offer) =>
      async function (this: Replacements, ...args) {
        await gate.pass();
        return await offer.apply(this, args);
      });

  await step("Scale keeps the typed number during an update of the cluster", async () => {
    await scaleWeb(page, 3);
    await call("/hypercore.v1.AppService/Scale", { application: "shop", replicas: { web: 2 } });
    await page.sees(/2 of 2 ready/);
    await confirm(page);
    await page.sees(/3 of 3 ready/);
  });

  await step("Run an image keeps the typed memory during an update of the cluster", async () => {
    await go("#/workloads");
    await page.click("Run an image");
    await type(page, "image", "web:1");
    await type(page, "name", "small");
    await type(page, "memory", "64");
    await call("/spawn", { name: "bystander", image_ref: "web:1", memory: 64 });
    await page.sees(/bystander/);
    await confirm(page);
    await page.sees(/small runs on n[12]/);
    assert.equal(running.cluster.view.find("small").workload.sourceRequest!.memory, 64);
  });

  await step("a restart continues without its dialog, its route and its connection", async () => {
    using gate = new Gate();
    using _held = holdEngine(gate);
    await page.click("Restart all");
    await confirm(page);
    await gate.reached();
    await page.click("Close");
    await page.click("Volumes");
    await page.sees(/In progress: Restart/);
    relay.setDown(true);
    await page.sees(/The connection to n1 is lost/);
    gate.open();
    relay.setDown(false);
    await page.sees(/shop was restarted/);
  });

  await step("a restart continues after a reload", async () => {
    using gate = new Gate();
    using _held = holdEngine(gate);
    await page.click("Restart all");
    await confirm(page);
    await gate.reached();
    await page.tab.reload();
    await page.sees(/In progress: Restart/);
    gate.open();
    await page.sees(/Finished: Restart/);
  });

  await step("Back up shows the agent's warnings", async () => {
    using _warned = replace(Backups.prototype, "lead", (lead) =>
      async function (this: Backups, ...args) {
        return { ...await lead.apply(this, args), warnings: ["a file changed during the backup"] };
      });
    await page.click("Back up");
    await confirm(page);
    await page.sees(/shop is backed up on .*n2\s+a file changed during the backup\s+Dismiss/);
  });

  await step("a restore continues when its tab closes, and the next tab reports it", async () => {
    await Deno.writeTextFile(file, "changed");
    using gate = new Gate();
    using _held = holdRestore(gate);
    await page.click("Restore");
    await confirm(page);
    await gate.reached();
    await page.tab.close();
    page = await open();
    await page.sees(/In progress: Restore/);
    gate.open();
    await page.sees(/Finished: Restore/);
    assert.equal(await Deno.readTextFile(file), "backed up");
  });

  await step("a restore without room asks before it lowers the minimum", async () => {
    await Deno.writeTextFile(file, "changed");
    using _full = replace(
      Replacements.prototype,
      "check",
      () => (_restores, { acceptsLowerMinimum }) =>
        acceptsLowerMinimum ? Promise.resolve() : Promise.reject(loweringRefusal("shop_db", "no room")),
    );
    await page.click("Restore");
    await confirm(page);
    await page.sees(/Restore with one copy\?/);
    assert.equal(await Deno.readTextFile(file), "changed");
    await confirm(page);
    await page.sees(/shop was restored/);
    assert.equal(await Deno.readTextFile(file), "backed up");
  });

  await step("a restore that fails after its dialog has closed is reported", async () => {
    using gate = new Gate();
    using _failing = replace(Replacements.prototype, "offer", () => async () => {
      await gate.pass();
      throw new Error("the disk has failed");
    });
    await page.click("Restore");
    await confirm(page);
    await gate.reached();
    await page.click("Close");
    await page.sees(/In progress: Restore/);
    gate.open();
    await page.sees(/Failed: Restore[^]*Dismiss/);
  });

  await step("a stream that ends without an outcome is no success", async () => {
    using _cut = replace(
      KeptActions.prototype,
      "read",
      (read) =>
        async function* (this: KeptActions, ...args) {
          const [head] = await Array.fromAsync(read.apply(this, args));
          yield* [head, encodeEnvelope(endStreamFlag, new TextEncoder().encode("{}"))];
        },
    );
    await page.click("Restart all");
    await confirm(page);
    await page.sees(/ended without a result/);
    assert.doesNotMatch(await page.text(), /was restarted/);
  });

  await step("an action that the agent does not know has an unknown outcome", async () => {
    const stored = JSON.stringify({
      id: "1",
      title: "Restart shop",
      responseType: "hypercore.v1.RolloutEvent",
    });
    await page.run(`localStorage.setItem("hypercore-action:1", ${JSON.stringify(stored)})`);
    await page.tab.reload();
    await page.sees(/Outcome unknown: Restart shop/);
  });

  await step("Scale works with many windows on one application", async () => {
    await using windows = new AsyncDisposableStack();
    for (let count = 1; count < WINDOWS; count++) {
      await windows.adopt(await open(), ({ tab }) => tab.close()).sees(/3 of 3 ready/);
    }
    await scaleWeb(page, 1);
    await confirm(page);
    await page.sees(/web has 1 replica\b/);
  });

  await step("a logout that fails says so, and a second one ends the session", async () => {
    const key = await page.run('localStorage.getItem("hypercore-session")');
    const [{ name, value }] = await page.tab.browser().cookies();
    const statusOfSession = async () => {
      const headers = { cookie: `${name}=${value}`, "hypercore-session": String(key) };
      const response = await fetch(`${relay.origin}/list`, { headers });
      await response.body?.cancel();
      return response.status;
    };
    relay.setDown(true);
    await page.click("Log out");
    await page.sees(/Failed: Log out[^]*try again/);
    relay.setDown(false);
    assert.equal(await statusOfSession(), 200);
    await page.click("Log out");
    await page.sees(/API token/);
    assert.equal(await statusOfSession(), 401);
    await logIn(page);
  });

  await step("a failed drain is reported, although its button has disappeared", async () => {
    await go("#/nodes/n1");
    await page.click("Drain");
    await confirm(page);
    await page.sees(/Uncordon/);
    await page.sees(/Cannot move "shop\/db.1"[^]*uncordon the node/);
  });
});
