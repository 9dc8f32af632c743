/** Visitors of a site with one replica and a mirrored volume, during routine work and its node's death. Part of `make test-long NAME=updates`. */
import assert from "node:assert/strict";
import { writeCertificate } from "../../../agent/proxy/testing/certificate.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { ORDER } from "./order_script.ts";
import type { Visit } from "./visitor.ts";

const IMAGE = "test/shop:1";
/** Number of requests that must have ended before and after each event. */
const ENOUGH = 12;

/** The program needs two seconds to start, and finishes no request when it is stopped. */
function compose(changes: object, others: object): string {
  const web = {
    image: IMAGE,
    command: ["sh", "-c", "sleep 2; exec httpd -f -p 80 -h /www"],
    ports: ["80"],
    healthcheck: { test: "wget -qO/dev/null http://127.0.0.1/" },
    stop_signal: "SIGKILL",
    volumes: ["data:/data"],
    ...changes,
  };
  return JSON.stringify({
    name: "shop",
    services: { web, ...others },
    volumes: { data: { "x-hypercore": { copies: 2, min_copies: 1, size: "256m" } }, tables: {} },
  });
}

/** Lets the program `visitor.ts` use a node from the spare host. */
class Visitors implements AsyncDisposable {
  readonly visits: Visit[] = [];
  readonly #child: Deno.ChildProcess;
  readonly #read: Promise<void>;

  constructor(private readonly cluster: LiveCluster, via: LiveAgent) {
    const program = new URL("./visitor.ts", import.meta.url).pathname;
    const args = ["run", "-A", "--no-config", program, TestLan.address(cluster.agents.indexOf(via))];
    this.#child = cluster.lan.hosts.at(-1)!.spawn(Deno.execPath(), args, {
      stdin: "piped",
      stdout: "piped",
      stderr: "inherit",
    });
    this.#read = this.#follow();
  }

  /** Waits until requests that are sent from now on succeed. */
  untilServed(): Promise<void> {
    const nowMs = Date.now(),
      isServed = ({ sentMs, failure }: Visit) => sentMs > nowMs && failure === undefined;
    return this.cluster.until("visitors are served", () => this.visits.filter(isServed).length >= ENOUGH);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#child.stdin.close();
    await this.#read;
    assert.ok((await this.#child.status).success);
  }

  async #follow(): Promise<void> {
    let rest = "";
    for await (const text of this.#child.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + text).split("\n");
      rest = lines.pop()!;
      this.visits.push(...lines.map((line) => JSON.parse(line)));
    }
  }
}

/** Returns the requests that visitors have sent through these nodes before, during and after `act`. */
async function visit(
  cluster: LiveCluster,
  { via, act }: { via: LiveAgent[]; act: () => Promise<unknown> },
): Promise<Visit[]> {
  await using stack = new AsyncDisposableStack();
  const all = via.map((agent) => stack.use(new Visitors(cluster, agent)));
  await cluster.until("visitors have come", () => all.every(({ visits }) => visits.length >= ENOUGH));
  assert.deepEqual(all.flatMap(({ visits }) => failed(visits)), []);
  await act();
  await Promise.all(all.map((each) => each.untilServed()));
  await stack.disposeAsync();
  const visits = all.flatMap(({ visits }) => visits);
  const longestMs = Math.max(...visits.map(({ sentMs, endedMs }) => endedMs! - sentMs));
  console.log(`${visits.length} requests, ${failed(visits).length} failed, longest wait ${longestMs} ms`);
  return visits;
}

function failed(visits: Visit[]): Visit[] {
  return visits.filter(({ failure }) => failure !== undefined);
}

/** Asserts that the application has begun no POST twice, and has each one that it has confirmed. */
async function checkOrders(agent: LiveAgent, visits: Visit[]): Promise<void> {
  const orders = (await agent.ok("exec", "shop/web", "cat", "/data/orders")).trim().split("\n");
  assert.deepEqual(orders.filter((id, index) => orders.indexOf(id) !== index), [], "executed twice");
  const confirmed = visits.filter(({ method, failure }) => method === "POST" && failure === undefined);
  assert.deepEqual(confirmed.filter(({ id }) => !orders.includes(id)), [], "confirmed, but lost");
}

/** Starts three nodes with HTTPS and the shop's image. */
async function startShop(stack: AsyncDisposableStack) {
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { certFile, keyFile } = await writeCertificate(dir, "shop");
  const flags = ["--profile", "lan", "--cluster-tls-cert", certFile, "--cluster-tls-key", keyFile];
  const cluster = stack.use(await LiveCluster.start(3, { flags, isUrgent: true, spareHosts: 1 }));
  const { agents, agents: [n1] } = cluster;
  /** Loads an image of the shop, whose digest depends on its name. */
  const load = async (name: string) => {
    const layers = [{
      "www/cgi-bin": { dir: true },
      "www/cgi-bin/order": { content: ORDER, mode: 0o755 },
    }] as const;
    await Promise.all(
      agents.map((agent) => agent.load(busyboxImage({ text: name, layers: [...layers] }), name)),
    );
  };
  await load(IMAGE);
  const deploy = async (changes: object, { fails = false, others = {} } = {}) => {
    await Deno.writeTextFile(`${dir}/compose.yaml`, compose(changes, others));
    const { code, err } = await n1.cli(["deploy", "--yes", "-f", `${dir}/compose.yaml`]);
    assert.equal(code !== 0, fails, err);
  };
  return { cluster, deploy, load };
}

Deno.test("visitors wait for a site that is switching, and no POST is executed twice", async (t) => {
  await using stack = new AsyncDisposableStack();
  const { cluster, deploy } = await startShop(stack), { agents, agents: [n1], lan } = cluster;
  const findRoles = async () => {
    const [holder, mirror] = await untilInSync(cluster, { name: "shop_data", count: 2 });
    return { holder, mirror, voter: agents.find((agent) => agent !== holder && agent !== mirror)! };
  };
  const unnoticed = (name: string, act: (roles: Awaited<ReturnType<typeof findRoles>>) => Promise<unknown>) =>
    step(t, `${name} fails no request`, async () => {
      const roles = await findRoles();
      const visits = await visit(cluster, { via: [roles.holder, roles.voter], act: () => act(roles) });
      assert.equal(
        failed(visits).length,
        0,
        `${Deno.inspect(failed(visits).slice(0, 8))}\n${await cluster.logs()}`,
      );
      await checkOrders(n1, visits);
    });
  const replaceAgent = async (agent: LiveAgent, signal: Deno.Signal) => {
    await agent.end(signal);
    await agent.run();
    await cluster.isWhole();
  };
  await deploy({});

  await unnoticed("an update", () => deploy({ environment: { VERSION: "2" } }));
  await unnoticed("an update that is rolled back", () => deploy({ command: ["false"] }, { fails: true }));
  await unnoticed("an update without a health check", () => deploy({ healthcheck: undefined }));
  await unnoticed("a restart", () => n1.ok("restart", "shop"));
  await unnoticed("a restart during a long report", async () => {
    const args = [
      "-fsSk",
      "--resolve",
      `shop:443:${TestLan.address(0)}`,
      "https://shop/cgi-bin/order?report",
    ];
    const report = lan.hosts.at(-1)!.runCommand({ program: "curl", args, timeoutMs: 60_000 });
    await n1.ok("exec", "shop/web", "sh", "-c", "until [ -e /tmp/report ]; do sleep 0.1; done");
    await n1.ok("restart", "shop");
    assert.equal((await report).stdout, "report 0\n");
  });
  await step(t, "a restore fails no request", async () => {
    const { holder, voter } = await findRoles();
    await n1.ok("backup", "shop");
    const act = () => n1.ok("backup", "restore", "shop");
    assert.deepEqual(failed(await visit(cluster, { via: [holder, voter], act })), []);
  });
  await unnoticed("a move", ({ mirror }) => n1.ok("move", "shop/web", "--to", mirror.name));
  await unnoticed("a restart of the agent", ({ holder }) => replaceAgent(holder, "SIGTERM"));
  await unnoticed("a restart of two agents", async ({ holder, voter }) => {
    for (const agent of [holder, voter]) await agent.end("SIGTERM");
    for (const agent of [voter, holder]) await agent.run();
    await cluster.isWhole();
  });
  await unnoticed("a crash of the agent", ({ holder }) => replaceAgent(holder, "SIGKILL"));

  await step(t, "its node's death fails only what was sent there and cannot be repeated", async () => {
    const { holder, mirror, voter } = await findRoles();
    const act = () => lan.unplug([agents.indexOf(holder)]).then(() => holder.killMachine());
    const beganMs = Date.now(), visits = await visit(cluster, { via: [mirror, voter], act });
    const noticedMs = Math.max(
      ...await Promise.all([mirror, voter].map((agent) => noticeOf(holder, { agent, beganMs }))),
    );
    const isExcused = ({ sentMs, method, status }: Visit) =>
      sentMs <= noticedMs && (method === "POST" || status === 200);
    assert.deepEqual(failed(visits).filter((each) => !isExcused(each)), []);
    await checkOrders(voter, visits);
  });
});

Deno.test("visitors reach a replica without volumes while it sleeps, or two agents restart", async (t) => {
  await using stack = new AsyncDisposableStack();
  const { cluster, deploy } = await startShop(stack), [n1, n2, n3] = cluster.agents;
  const onN2 = {
    volumes: [],
    tmpfs: ["/data"],
    deploy: { placement: { constraints: ["node.hostname == n2"] }, update_config: { order: "stop-first" } },
  };
  await deploy(onN2);
  await step(t, "an agent starts while that of the replica is away", async () => {
    const act = async () => {
      for (const agent of [n2, n3]) await agent.end("SIGTERM");
      await n3.run();
      await visit(cluster, { via: [n3], act: () => n2.run() });
      await cluster.isWhole();
    };
    assert.deepEqual(failed(await visit(cluster, { via: [n3], act })), []);
  });
  await step(t, "it is updated in its sleep", async () => {
    const sleepy = { ...onN2, "x-hypercore": { sleep_after: "1s" } };
    await deploy(sleepy);
    await cluster.until(
      "it sleeps",
      async () => (await n1.list()).every(({ status }) => status === "sleeping"),
    );
    const updated = deploy({ ...sleepy, environment: { VERSION: "2" } });
    assert.deepEqual(failed(await visit(cluster, { via: [n2, n3], act: () => updated })), []);
  });
});

Deno.test("releases of a site with uploads and a database", async (t) => {
  await using stack = new AsyncDisposableStack();
  const { cluster, deploy, load } = await startShop(stack), [n1, n2] = cluster.agents;
  const db = {
    image: "test/postgres:1",
    command: ["httpd", "-f", "-p", "80", "-h", "/www"],
    healthcheck: { test: "wget -qO/dev/null http://127.0.0.1/" },
    volumes: ["tables:/var/lib/postgresql/data"],
  };
  const MIGRATE = "wget -qO/dev/null http://db/ && touch /data/migrated";
  const GOOD = `${MIGRATE} && sleep 2 && exec httpd -f -p 80 -h /www`;
  let version = 1;
  /** Deploys a new image that runs `script`, and returns the requests that visitors have sent meanwhile. */
  const release = async (script: string, keys = {}) => {
    const image = `test/shop:${++version}`;
    await load(image);
    const web = { image, command: ["sh", "-c", script], restart: "always", depends_on: ["db"], ...keys };
    const act = () => deploy(web, { fails: script !== GOOD, others: { db } });
    return await visit(cluster, { via: [n1, n2], act });
  };
  const served = () => n1.ok("exec", "shop/web", "cat", "/www/index.html");
  await load(db.image);
  await deploy({ depends_on: ["db"] }, { others: { db } });

  await step(t, "by default, a good release fails no request", async () => {
    const visits = await release(GOOD);
    assert.deepEqual(failed(visits), []);
    await checkOrders(n1, visits);
  });
  await step(t, "by default, a typo heals by itself", async () => {
    await checkOrders(n1, await release("exit 3"));
    assert.equal(await served(), "test/shop:2");
  });
  await step(t, "with start-first, neither a good nor a bad release fails a request", async () => {
    const keys = { deploy: { update_config: { order: "start-first" } } };
    const visits = [...await release(GOOD, keys), ...await release(`${MIGRATE}; exit 3`, keys)];
    assert.deepEqual(failed(visits), []);
    assert.equal(await served(), "test/shop:4");
    await checkOrders(n1, visits);
  });
  await step(t, "without a volume, visitors wait while all replicas stop for the database", async () => {
    const keys = { volumes: [], tmpfs: ["/data"], scale: 2 };
    assert.deepEqual(failed([...await release(GOOD, keys), ...await release(GOOD, keys)]), []);
  });
});

/** Returns when an agent has first reported the failure of a node after `beganMs`; both are milliseconds since the epoch. */
async function noticeOf(
  dead: LiveAgent,
  { agent, beganMs }: { agent: LiveAgent; beganMs: number },
): Promise<number> {
  const events = await agent.ok("events", "--since", "1h", "--until", "0s");
  const reports = events.matchAll(new RegExp(`^(\\S+) {2}${dead.name} .*(failed|no heartbeats)$`, "gm"));
  return reports.map(([, time]) => Date.parse(time)).find((atMs) => atMs > beganMs) ?? assert.fail(events);
}
