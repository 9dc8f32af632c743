/**
 * `make test-long NAME=traefik/story`: Traefik and two sites migrate from Docker to three nodes with unchanged
 * files. They are updated and restarted while a visitor sends requests, fail over, and migrate back.
 *
 * @module
 */
import assert from "node:assert/strict";
import { basic } from "../../../agent/proxy/testing/users.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { SNAT_ADDRESS } from "../../../runtime/access/private_address.ts";
import { ADDRESS, failWithLogs } from "../../e2e/site/machines.ts";
import { isWhole, joinAddress, listOn, step } from "../../e2e/support/live_cluster.ts";
import { Machine } from "../../e2e/support/machine.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { localRequest, type LocalResponse } from "../../support/local_request.ts";
import { nginxImage } from "../../support/nginx.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { siteFile, VISITOR, writeProjects } from "./sites.ts";
import { traefikImage, VERSIONS } from "./traefik.ts";

/** Index of the host that connects the LAN with the visitor. */
const ROUTER = 3;
/** Delay between the visitor's requests to one site, in milliseconds. */
const PAUSE_MS = 100;
const SITES = ["blog", "wiki"];

for (const version of VERSIONS) {
  Deno.test(`Traefik ${version} serves two applications through updates and a failover`, (t) =>
    story(t, version));
}

async function story(t: Deno.TestContext, version: string): Promise<void> {
  await using owned = new AsyncDisposableStack();
  const office = owned.adopt(await makeStateDir("hc-site-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = owned.use(await TestLan.create(4));
  const router = lan.hosts[ROUTER];
  const visitor = owned.use(await TestHost.create());
  await visitor.connect(router, { address: VISITOR, peerAddress: "203.0.113.1" });
  await router.run("sysctl", "-w", "net.ipv4.ip_forward=1");
  const machines: Machine[] = [];
  const boot = async (index: number) => {
    await machines[index].boot();
    await machines[index].run(`ip route add default via ${TestLan.address(ROUTER)}`);
  };
  for (const index of [0, 1, 2]) {
    const flags = [`--floating-address=${ADDRESS}`, "--failback-after=5s"];
    machines.push(owned.use(await Machine.create({ lan, index, office, flags })));
    await boot(index);
  }
  const [n1, n2, n3] = machines;
  const next = (what: string, action: () => Promise<void>) =>
    step(t, what, () => action().catch((cause) => failWithLogs(cause, office)));

  const untilServed = async (site: string, { release = 1, address = ADDRESS, client = VISITOR } = {}) => {
    let last: LocalResponse | undefined;
    await until(
      () => `${site} has release ${release} and sees ${client}: ${JSON.stringify(last)}`,
      async () => {
        last = await get(visitor, site, { address, timeoutMs: 5_000 });
        return last.text === `${release} ${client}`;
      },
      3 * DEADLINE_MS,
    );
  };
  /** Checks the middlewares from Traefik's own file and from its labels, and the certificate from acme.json. */
  const assertProtected = async (address = ADDRESS) => {
    await until(
      "the allow list admits the visitor",
      async () => (await get(visitor, "office", { address })).status === 200,
    );
    assert.equal((await get(router, "office", { address })).status, 403);
    const api = { address, path: "/api/version" };
    assert.equal((await get(visitor, "traefik", api)).status, 401);
    assert.equal((await get(visitor, "traefik", { ...api, credentials: "ann:sesame" })).status, 200);
    const flags = [
      "--noproxy",
      "*",
      "--cacert",
      `${office}/cert.pem`,
      "--resolve",
      `wiki.test:443:${address}`,
    ];
    assert.match((await visitor.run("curl", "-sS", ...flags, "https://wiki.test/")).stdout, /^\d /);
  };
  /** Runs a step during which every request must succeed. */
  const withoutFailure = (what: string, action: () => Promise<void>) =>
    next(`no request fails during ${what}`, async () => {
      const responses = await visitDuring(visitor, action);
      console.log(`${responses.length} requests`);
      assert.deepEqual(responses.filter(({ status }) => status !== 200), []);
    });
  const addSite = async (machine: Machine, name: string) => {
    await Deno.writeTextFile(`${office}/${name}.yaml`, siteFile(name));
    await machine.run(`hypercore up -d --yes -p ${name} -f $OFFICE/${name}.yaml`);
    await untilServed(name);
    await machine.run(`hypercore down ${name}`);
    await until("the route is gone", async () => (await get(visitor, name)).status === 404);
  };

  await next("Docker runs Traefik and the sites on the first of three nodes", async () => {
    const docker = await n1.installDocker();
    await docker.load(await traefikImage(version), "test/traefik:1");
    await docker.load(await nginxImage(), "test/nginx:1");
    await writeProjects(office, router);
    await n1.run(`cp -a $OFFICE/projects/* .
      for name in edge blog wiki; do (cd $name; docker compose up -d); done`);
    await n1.agent.run();
    const join = await joinAddress(n1.agent, { uses: 2 });
    for (const { agent } of [n2, n3]) {
      agent.flags = [...agent.flags, "--join", join];
      await agent.run();
    }
    await isWhole(machines.map(({ agent }) => agent));
    for (const site of SITES) await untilServed(site);
    await assertProtected();
  });

  await next("the plan names the routes that are lost if a project stays in Docker", async () => {
    const plan = await n1.run("cd edge; hypercore up --from-docker --with blog --dry-run");
    assert.match(
      plan,
      /^! "wiki" stays in Docker, .* routes of "wiki": Host\(`office.test`\), Host\(`wiki.test`\)$/m,
    );
    assert.doesNotMatch(plan, /routes of "blog"/);
    const { code, err } = await n1.attempt("cd blog; hypercore up --from-docker --yes");
    assert.match(err, /"edge" stays in Docker, .* routes of "blog": Host\(`blog.test`\).*--with edge/);
    assert.notEqual(code, 0);
  });

  await next("all three projects migrate, and Traefik's own files stay in force", async () => {
    await n1.run("cd edge; hypercore up -d --from-docker --with blog --with wiki --copies 2 --yes");
    for (const site of SITES) await untilServed(site);
    await assertProtected();
  });

  await next(
    "through another node, Traefik sees the SNAT address, which its allow list rejects",
    async () => {
      const address = TestLan.address(1);
      await untilServed("blog", { address, client: SNAT_ADDRESS });
      assert.equal((await get(visitor, "office", { address })).status, 403);
      assert.match((await get(router, "blog", { address })).text, /^1 10\.(4[89]|5\d|6[0-3])\.\d+\.\d+$/);
    },
  );

  await withoutFailure("an update", async () => {
    for (const site of SITES) {
      await n1.run(`cd ${site}; echo RELEASE=2 >.env; hypercore up -d --yes`);
      await untilServed(site, { release: 2 });
    }
  });

  await withoutFailure("a change of a router's rule", async () => {
    await n1.run("cd blog; echo ALIAS=news >>.env; hypercore up -d --yes");
    await untilServed("news", { release: 2 });
    assert.equal((await get(visitor, "www")).status, 404);
  });

  await withoutFailure("a restart of each site", async () => {
    for (const site of SITES) await n1.run(`hypercore restart ${site}`);
  });

  await withoutFailure("a restart of each agent, after which Traefik finds a new site", async () => {
    for (const { agent } of [n2, n3, n1]) {
      await agent.end("SIGTERM");
      await agent.run();
      await isWhole(machines.map(({ agent }) => agent));
    }
    await addSite(n1, "shop");
  });

  await next(
    "Traefik's machine dies, the sites return, and the floating address follows Traefik",
    async () => {
      await until(
        "the mirrors are in sync",
        async () =>
          (await volumesOn(n1.agent)).every(({ copies = [] }) =>
            copies.every(({ state }) => state === "in sync")
          ),
      );
      await n1.cutPower();
      for (const site of SITES) await untilServed(site, { release: 2 });
      await assertProtected();
      await addSite(n2, "forum");
    },
  );

  await next("Traefik fails back to the repaired machine", async () => {
    await boot(0);
    await n1.agent.run();
    await until("Traefik runs on n1", async () => {
      const running = (await listOn(n1.agent)).filter(({ node, status }) =>
        node === "n1" && status === "running"
      );
      return running.some(({ image }) => image.includes("traefik"));
    }, 3 * DEADLINE_MS);
    for (const site of SITES) await untilServed(site, { release: 2 });
  });

  await next("the projects migrate back to Docker only together", async () => {
    const { code, out, err } = await n1.attempt("cd edge; hypercore down --to-docker --with wiki --yes");
    assert.match(out + err, /"blog" stays in the cluster, .* routes of "blog": .*Host\(`news.test`\)/);
    assert.notEqual(code, 0);
    await n1.run(
      `(cd edge; hypercore down --to-docker --with wiki --with /srv/blog --yes --grant network:edge)
      (cd edge; docker compose up -d)
      for name in wiki blog; do (cd $name; docker compose up -d --force-recreate); done`,
    );
    const address = TestLan.address(0);
    for (const site of ["news", "wiki"]) await untilServed(site, { release: 2, address });
    await assertProtected(address);
    // Traefik logged this router while it ran on another node.
    assert.match(await n1.run("grep -a forum edge/logs/access.log"), /forum@docker/);
  });
}

/** Requests a page of `SITE.test`, by default at the floating address. */
function get(
  client: TestHost,
  site: string,
  { credentials, ...request }: { address?: string; path?: string; timeoutMs?: number; credentials?: string } =
    {},
): Promise<LocalResponse> {
  const headers = { host: `${site}.test`, ...credentials && { authorization: basic(credentials) } };
  return localRequest(client, { address: ADDRESS, port: 80, headers, ...request });
}

/** Requests both sites at a steady rate while `action` runs. Returns all responses. */
async function visitDuring(client: TestHost, action: () => Promise<void>): Promise<LocalResponse[]> {
  const requests: Promise<LocalResponse>[] = [];
  const visit = async (site: string) => ({ site, at: new Date(), ...await get(client, site) });
  let isRunning = true;
  const visiting = (async () => {
    while (isRunning) {
      requests.push(...SITES.map(visit));
      await sleep(PAUSE_MS);
    }
  })();
  try {
    await action();
  } finally {
    isRunning = false;
    await visiting;
    await Promise.all(requests);
  }
  return await Promise.all(requests);
}
