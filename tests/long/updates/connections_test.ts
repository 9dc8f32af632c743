/**
 * New TCP connections of real programs wait for a service that is switching. Visitors come to a user's own Caddy, which asks a PHP page,
 * which connects to MariaDB on another node. No request passes our HTTP proxy.
 *
 * @module
 */
import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { packagesLayer } from "../../support/debian_layer.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import type { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { mariadbImage } from "../wordpress/project.ts";

/** Caddy's default for connecting, seconds. */
const DIAL_TIMEOUT_S = 3;
const VISIT_INTERVAL_MS = 300;

const CADDYFILE = `:80 {
  reverse_proxy page:80 {
    transport http {
      dial_timeout 30s
    }
  }
}
:81 {
  reverse_proxy page:80
}`;

/** Error 2006 is the end of a connection that was already open. */
const PAGE = `<?php
try {
  echo (new mysqli($_GET['db'] ?? 'db', 'wordpress', 'example'))->query("select 'fine'")->fetch_column();
} catch (mysqli_sql_exception $error) {
  echo $error->getCode() == 2006 ? 'cut' : $error->getMessage();
}`;

const compose = ({ page, db, order }: { page: number; db: number; order: string }) => `name: shop
services:
  caddy:
    image: test/caddy:1
    command: caddy run --config /Caddyfile
    ports: ["8080:80", "8081:81"]
    deploy: { placement: { constraints: [node.hostname == n1] } }
  page:
    image: test/php:1
    command: [sh, -c, "sleep 1; exec php8.2 -d extension=mysqlnd -d extension=mysqli -S 0.0.0.0:80 /page.php"]
    init: true
    environment: { VERSION: "${page}", PHP_CLI_SERVER_WORKERS: "8" }
    ports: ["8082:80"]
    deploy: { placement: { constraints: [node.hostname == n1] }, update_config: { order: ${order} } }
  db:
    image: test/mariadb:1
    environment: { VERSION: "${db}", DB_PASSWORD: example }
    healthcheck: { test: "mariadb-admin --no-defaults -S /tmp/mariadb.sock ping", start_period: 5m, start_interval: 1s }
    ports: ["3306:3306"]
    volumes: ["db:/var/lib/mysql"]
volumes:
  db: { x-hypercore: { copies: 2, min_copies: 1, size: 512m } }
`;

/** A client's machine, and the URL that it loads. */
type Way = readonly [host: TestHost, url: string];

async function visit([host, url]: Way): Promise<{ text: string; seconds: number }> {
  const beganMs = performance.now();
  const { stdout, stderr } = await host.runCommand({
    program: "curl",
    args: ["-fsSm", "90", url],
    timeoutMs: 120_000,
  });
  return { text: (stdout + stderr).trim(), seconds: (performance.now() - beganMs) / 1_000 };
}

/** Keeps visiting on all ways, until `work` has ended and each has answered once more. Returns the visits that have failed. */
async function failuresDuring(ways: Record<string, Way>, work: () => Promise<unknown>) {
  const visitAll = () => Object.entries(ways).map(async ([way, each]) => ({ way, ...await visit(each) }));
  const pending = visitAll();
  let isDone = false;
  const visiting = (async () => {
    for (; !isDone; await sleep(VISIT_INTERVAL_MS)) pending.push(...visitAll());
  })();
  await Promise.all([visiting, work().then(() => Promise.all(visitAll())).finally(() => isDone = true)]);
  const visits = await Promise.all(pending), failures = visits.filter(({ text }) => text !== "fine");
  const longest = Math.max(...visits.map(({ seconds }) => seconds)).toFixed(1);
  console.log(`${visits.length} visits, ${failures.length} failed, the longest took ${longest} s`);
  return failures;
}

Deno.test("Caddy waits for a PHP page, and that for its database", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan"],
    flagsOf: (i) => i === 0 ? ["--tag", "copies=no"] : [],
    isUrgent: true,
    spareHosts: 1,
  });
  const { lan, agents, agents: [n1, ...others] } = cluster,
    outside = lan.hosts[3],
    entry = TestLan.address(0);
  const image = async (packages: string[], files: Record<string, { content: string }>) =>
    busyboxImage({
      compression: "none",
      layers: [await packagesLayer(...packages), files],
      config: { Env: ["PATH=/usr/bin:/bin"] },
    });
  await n1.load(await image(["caddy"], { Caddyfile: { content: CADDYFILE } }), "test/caddy:1");
  await n1.load(await image(["php8.2-cli", "php8.2-mysql"], { "page.php": { content: PAGE } }), "test/php:1");
  const mariadb = await mariadbImage();
  for (const agent of others) await agent.load(mariadb, "test/mariadb:1");
  const settings = { page: 1, db: 1, order: "start-first" };
  const deploy = async (changes: Partial<typeof settings>) => {
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, compose(Object.assign(settings, changes)));
    await n1.ok("deploy", "--yes", "-f", `${n1.dir}/compose.yaml`);
  };
  const inSync = () => untilInSync(cluster, { name: "shop_db", count: 2 });
  const caddy: Way = [outside, `http://${entry}:8080/`];
  const toDatabase = { caddy, publishedDatabase: [outside, `http://${entry}:8080/?db=${entry}`] } as const;
  const toPage = {
    caddy,
    defaultCaddy: [outside, `http://${entry}:8081/`],
    otherNode: [outside, `http://${TestLan.address(1)}:8082/`],
    loopback: [n1.host, "http://127.0.0.1:8082/"],
  } as const;
  const failsNobody = (name: string, ways: Record<string, Way>, work: () => Promise<unknown>) =>
    t.step(name, async () => {
      const failures = await failuresDuring(ways, work);
      assert.deepEqual(
        failures.filter(({ way, seconds }) => way !== "defaultCaddy" || seconds < DIAL_TIMEOUT_S),
        [],
      );
    });
  await deploy({});
  await cluster.until("the page is served", async () => (await visit(caddy)).text === "fine");

  await failsNobody("the page, which has no health check, is updated", toPage, () => deploy({ page: 2 }));
  await failsNobody("it is stopped for an update", toPage, () => deploy({ page: 3, order: "stop-first" }));
  await failsNobody("it restarts", toPage, () => n1.ok("restart", "shop/page"));
  await failsNobody("the database is updated", toDatabase, () => deploy({ db: 2 }));
  await failsNobody("the database restarts", toDatabase, () => n1.ok("restart", "shop/db"));
  await failsNobody("the database moves", toDatabase, async () => {
    const [, mirror] = await inSync();
    await n1.ok("move", "shop/db", "--to", mirror.name, "--min-uptime", "1s");
  });
  await t.step("the death of the database's machine ends only open connections", async () => {
    const [holder] = await inSync();
    const failures = await failuresDuring(
      toDatabase,
      () => lan.unplug([agents.indexOf(holder)], () => holder.killMachine()),
    );
    assert.deepEqual(failures.filter(({ text }) => text !== "cut"), []);
  });
  await t.step("nobody waits for a database that is stopped", async () => {
    await n1.ok("stop", "shop/db");
    const queued = async () =>
      (await n1.host.run("nft", "list", "ruleset")).stdout.includes("chain switching");
    await cluster.until("nothing is held", async () => !await queued());
    assert.match((await visit(caddy)).text, /refused|getaddrinfo/);
  });
});

Deno.test("the clients of a microVM wait while it boots again", async () => {
  await using cluster = await LiveCluster.start(1, { flags: await vmFlags(), spareHosts: 1 });
  const [agent] = cluster.agents,
    published: Way = [cluster.lan.hosts[1], `http://${TestLan.address(0)}:8080/`];
  await agent.load(busyboxImage({ layers: [{ "site/index.html": { content: "fine" } }] }), "test/site:1");
  const id = await agent.spawn(
    ..."--image-ref test/site:1 --runtime vm --mem 32 --cpu 1 --publish 8080:80 --stop-timeout 0".split(" "),
    ...["--", "sh", "-c", "sleep 1; exec busybox httpd -f -h /site"],
  );
  await cluster.until("it serves", async () => (await visit(published)).text === "fine");
  assert.deepEqual(await failuresDuring({ published }, () => agent.ok("restart", id)), []);
});

Deno.test("services whose health checks need each other are updated together", async () => {
  await using cluster = await LiveCluster.start(1);
  const [agent] = cluster.agents, file = `${agent.dir}/compose.yaml`;
  await agent.load(busyboxImage(), "test/web:1");
  for (const version of ["1", "2"]) {
    const needing = (other: string) => ({
      image: "test/web:1",
      environment: { VERSION: version },
      healthcheck: { test: `wget -qO- http://${other}:8080/`, interval: "1s", timeout: "1s", retries: 20 },
      deploy: { update_config: { order: "stop-first" } },
    });
    await Deno.writeTextFile(file, JSON.stringify({ services: { a: needing("b"), b: needing("a") } }));
    await agent.ok("deploy", "--yes", "-p", "pair", "-f", file);
  }
  await agent.ok("restart", "pair");
  await cluster.until(
    "both are healthy",
    async () => (await agent.list()).every(({ health }) => health === "healthy"),
  );
});
