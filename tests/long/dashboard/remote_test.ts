/** The dashboard from another machine: behind TLS, through `dashboard --api`, and with certificates for domains. */
import assert from "node:assert/strict";
import { createHash, X509Certificate } from "node:crypto";
import { API_CERT_FILE } from "../../../agent/api/tls/key_pin.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { API_PORT, HTTP_PORT, LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { Browser, type Page } from "../../support/browser.ts";
import type { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { Pebble } from "../../support/pebble.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
const [NODE, LAPTOP] = [0, 1].map(TestLan.address);
const DASHBOARD = `https://${NODE}:${HTTP_PORT}/`;
/** Cards and rows outside the window are not drawn. */
const TALL = { width: 1280, height: 2000 };
const SCRIPT = "echo Welcome >/www/index.html; echo the shop is open; exec httpd -f -p 8080 -h /www";

Deno.test("the dashboard works from another machine", async (t) => {
  await using pebble = await Pebble.create({ address: LAPTOP });
  const open = ["--grpc-bind-addr", `0.0.0.0:${API_PORT}`, "--http-bind-addr", `0.0.0.0:${HTTP_PORT}`];
  await using lan = await TestLan.create(2);
  const [server, laptop] = lan.hosts;
  const flags = [...open, "--cluster-bind-addr", `${NODE}:7946`, ...pebble.flags];
  await using n1 = await LiveAgent.start({ host: server, flags });
  await pebble.run(laptop);
  for (const host of lan.hosts) await pebble.serveNames(host);
  await pebble.point("shop.test", [NODE]);
  await n1.load(busyboxImage(), IMAGE);
  await deploy(n1, "shop");
  const token = (await n1.ok("token", "create", "ann", "--role", "admin")).trim();
  const trusted = [await Deno.readTextFile(`${n1.dataDir}/${API_CERT_FILE}`), await pebble.intermediate()];
  await using browser = await Browser.start((program, args, options) =>
    laptop.spawn(program, [...args, trustFlag(trusted)], options)
  );
  const page = await browser.open(DASHBOARD, TALL);

  await step(t, "behind TLS, a token logs in, and the session's cookie is for TLS only", async () => {
    await logIn(page, "wrong");
    await until("the login is refused", () => page.run("document.querySelector('[role=alert]')?.innerText"));
    await logIn(page, token);
    await page.sees(/Applications[^]*shop[^]*Nodes/);
    const cookies = await page.tab.browser().cookies();
    assert.deepEqual(cookies.map(({ secure, httpOnly }) => [secure, httpOnly]), [[true, true]]);
    await page.tab.reload();
    await page.sees(/Applications[^]*shop[^]*Nodes/);
  });

  await step(t, "behind TLS, the log, an action and the terminal work", async () => {
    await operate(page, { replicas: 2 });
  });

  await step(t, "a domain shows its certificate, and its link opens the site", async () => {
    await page.click("Domains");
    await page.sees(/shop\.test\s+valid for \d+[^\n]*\s+Pebble[^\n]*\s+in \d+/);
    const link = await page.run("document.querySelector('tbody a').href");
    assert.equal(link, "https://shop.test/");
    const site = await browser.open(link);
    await site.sees(/Welcome/);
    await site.tab.close();
  });

  await step(t, "Renew orders one new certificate", async () => {
    const before = await n1.ok("certificates", "--json");
    await page.click("Renew");
    await page.sees(
      /new certificate for shop\.test\?[^]*Warning: the cluster would renew the certificate by itself/,
    );
    assert.equal(await pebble.issued(), 1);
    await page.click("Renew");
    await page.sees(/certificate for shop\.test is ordered/);
    await until("the node has the new certificate", async () => {
      return JSON.parse(await n1.ok("certificates", "--json"))[0].expiresAt !==
        JSON.parse(before)[0].expiresAt;
    });
    assert.equal(await pebble.issued(), 2);
  });

  await step(t, "a domain without an address says why it has no certificate, until it has one", async () => {
    await deploy(n1, "blog");
    await page.sees(/blog\.test\s+none[\s–]+blog\.test has no address: create an A record/);
    await page.click("Cluster");
    await page.sees(/Needs attention[^]*blog\.test has no certificate yet: blog\.test has no address/);
    await page.click("Domains");
    await pebble.point("blog.test", [NODE]);
    await page.click("Renew");
    await page.sees(
      /new certificate for blog\.test\?[^]*may fail like the last one: blog\.test has no address/,
    );
    await page.click("Renew");
    await page.sees(/blog\.test\s+valid for/);
  });

  await step(t, "certificates renew prints the dialog's warning", async () => {
    await page.click("Renew");
    await page.sees(/Warning: /);
    const [, warning] = /^Warning: (.*)$/m.exec(await page.text())!;
    await page.click("Cancel");
    const { err } = await n1.cli(["certificates", "renew", "blog.test"]);
    assert(err.includes(`warning: ${warning}\n`), err);
  });

  await step(t, "behind TLS, Log out ends the session", async () => {
    await page.click("Log out");
    await page.sees(/API token/);
    assert.deepEqual(await page.tab.browser().cookies(), []);
  });

  await step(t, "dashboard --api serves the dashboard until it is interrupted", async () => {
    await using command = await serveDashboard(laptop, { token, dir: n1.dir });
    const local = await browser.open(command.link, TALL);
    await local.sees(/Applications[^]*shop[^]*Nodes/);
    await operate(local, { replicas: 1 });
    assert.match(await n1.ok("audit"), /ann[^\n]*Scale[^]*ann[^\n]*Scale/);

    await n1.end("SIGTERM");
    await local.sees(/connection to n1 is lost/);
    await n1.run();
    await local.click("Applications");
    await local.sees(/^(?![^]*is lost)[^]*blog[^]*shop/);

    assert.equal(await command.interrupt(), 0);
    await local.sees(/connection to n1 is lost/);
    await local.tab.close();
  });

  await step(t, "dashboard --api has the limits of its token, and ends with it", async () => {
    const scoped = (await n1.ok("token", "create", "ci", "--role", "read", "--scope", "blog")).trim();
    await using command = await serveDashboard(laptop, { token: scoped, dir: n1.dir });
    const local = await browser.open(command.link, TALL);
    await local.click("Domains");
    await local.sees(/blog\.test\s+valid for/);
    assert.doesNotMatch(await local.text(), /shop|Renew\b/);
    await n1.ok("token", "remove", "ci");
    await local.sees(/hypercore dashboard prints a link/);
  });
});

/** Deploys an application with a web server at the domain NAME.test. */
async function deploy(agent: LiveAgent, name: string): Promise<void> {
  const web = {
    image: IMAGE,
    command: ["sh", "-c", SCRIPT],
    ports: ["8080"],
    healthcheck: { test: "true", interval: "1s" },
    stop_signal: "SIGKILL",
    "x-hypercore": { routes: [{ domain: `${name}.test` }] },
  };
  const file = `${agent.dir}/${name}.yaml`;
  await Deno.writeTextFile(file, JSON.stringify({ name, services: { web } }));
  await agent.ok("deploy", "-f", file);
}

/** Returns the flag with which Chromium trusts the keys of these certificates. */
function trustFlag(certificates: readonly string[]): string {
  const hashes = certificates.map((pem) => {
    const key = new X509Certificate(pem).publicKey.export({ type: "spki", format: "der" });
    return createHash("sha256").update(key).digest("base64");
  });
  return `--ignore-certificate-errors-spki-list=${hashes.join(",")}`;
}

async function logIn(page: Page, token: string): Promise<void> {
  await page.tab.locator("input[type=password]").fill(token);
  await page.click("Log in");
}

/** Uses each kind of stream: reads the log of the shop, scales it, and runs a command in a terminal. */
async function operate(page: Page, { replicas }: { replicas: number }): Promise<void> {
  await page.run('location.hash = "#/apps/shop"');
  await page.sees(/the shop is open/);
  await page.click("Scale");
  await page.tab.locator("dialog[open] input[type=number]").fill(String(replicas));
  await page.click("Scale");
  await page.sees(new RegExp(`web has ${replicas} replica`));
  await page.sees(new RegExp(`${replicas} of ${replicas} ready`));

  await page.click("shop/web.1");
  await page.click("Open a terminal");
  await page.sees(/\/\s#/);
  await page.tab.keyboard.sendCharacter("echo $((6 * 7))x; exit 3");
  await page.tab.keyboard.press("Enter");
  await page.sees(/42x[^]*exited with code 3/);
}

/** A running `hypercore dashboard --api`. */
interface DashboardCommand extends AsyncDisposable {
  link: string;
  /** Presses Ctrl-C, and returns the exit code. */
  interrupt(): Promise<number>;
}

/** Runs `hypercore dashboard --api` with a token only. Resolves once it has printed its link. */
async function serveDashboard(
  host: TestHost,
  { token, dir }: { token: string; dir: string },
): Promise<DashboardCommand> {
  // Without a bundle, Deno needs its cache, which is in the real home directory.
  const DENO_DIR = Deno.env.get("DENO_DIR") ?? `${Deno.env.get("HOME")}/.cache/deno`;
  const child = host.spawn(...invocation(["dashboard", "--api", `https://${NODE}:${API_PORT}`]), {
    env: { HYPERCORE_TOKEN: token, HOME: `${dir}/laptop`, HYPERCORE_DATA_DIR: `${dir}/laptop`, DENO_DIR },
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  });
  let link = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    link += text;
    if (link.endsWith("\n")) break;
  }
  assert.notEqual(link, "", "the command has ended without a link");
  let isRunning = true;
  const ended = child.status.finally(() => isRunning = false);
  const interrupt = async () => {
    if (isRunning) child.kill("SIGINT");
    return (await ended).code;
  };
  return { link: link.trim(), interrupt, [Symbol.asyncDispose]: async () => void await interrupt() };
}
