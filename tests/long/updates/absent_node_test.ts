/** An update while a node with an old replica is unreachable. Part of `make test-long NAME=updates`. */
import assert from "node:assert/strict";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { busyboxImage } from "../../support/images.ts";

/** The database notes the version of each client that connects. */
const NOTE = "#!/bin/sh\necho $QUERY_STRING >>/tmp/clients\nprintf '\\r\\n'\n";

/** The clients ignore SIGTERM, and so go on during their grace period. Version 2 is healthy once the test allows it. */
function compose(version: number): string {
  const db = {
    image: "test/postgres:1",
    command: ["httpd", "-f", "-p", "80", "-h", "/www"],
    volumes: ["tables:/var/lib/postgresql/data"],
    deploy: { placement: { constraints: ["node.hostname == n1"] } },
  };
  const web = {
    image: `test/web:${version}`,
    command: ["sh", "-c", `while sleep 0.2; do timeout 1 wget -qO- http://db/cgi-bin/note?${version}; done`],
    healthcheck: { test: version === 1 ? "true" : "wget -qO- http://db/ready", interval: "1s", retries: 300 },
    ports: ["80"],
    depends_on: ["db"],
    scale: 3,
  };
  return JSON.stringify({ name: "shop", services: { db, web }, volumes: { tables: {} } });
}

Deno.test("an old replica on an unreachable node never uses the database after the new image", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const cluster = stack.use(await LiveCluster.start(3, { flags: ["--profile", "lan"], isUrgent: true }));
  const { agents, agents: [n1, , n3], lan } = cluster;
  for (const name of ["test/postgres:1", "test/web:1", "test/web:2"]) {
    const files = {
      "www/cgi-bin": { dir: true },
      "www/cgi-bin/note": { content: NOTE, mode: 0o755 },
    } as const;
    await Promise.all(agents.map((agent) => agent.load(busyboxImage({ text: name, layers: [files] }), name)));
  }
  const deploy = async (version: number) => {
    await Deno.writeTextFile(`${dir}/compose.yaml`, compose(version));
    return await n1.cli(["deploy", "--yes", "-f", `${dir}/compose.yaml`]);
  };
  /** Returns the versions that have connected, in order and without repetitions. */
  const clients = async () =>
    (await n1.ok("exec", "shop/db", "uniq", "/tmp/clients")).trim().split("\n").join();
  const oldOn = async (name: string) =>
    (await n3.list()).filter(({ node, image }) => node === name && `${image}`.includes("web:1"));
  assert.equal((await deploy(1)).code, 0);
  assert.equal((await oldOn("n3")).length, 1);

  await step(t, "the update fails while the replica runs on without its agent", async () => {
    await n3.end("SIGKILL");
    await cluster.isWhole(agents.slice(0, 2));
    const { code, err } = await deploy(2);
    assert.equal(code, 1, err);
    assert.match(err, /an old replica may still use its database from node "n3"/);
    assert.equal(await clients(), "1");
  });
  await step(t, "the update passes a silent machine, whose return does no harm", async () => {
    await lan.unplug([2]);
    const updated = deploy(2);
    await cluster.until("the new image connects", async () => await clients() !== "1");
    await lan.plug([2]);
    await n3.run();
    await cluster.isWhole();
    await cluster.until("the old replica has stopped", async () => (await oldOn("n3")).length === 0);
    await n1.ok("exec", "shop/db", "touch", "/www/ready");
    const { code, err } = await updated;
    assert.equal(code, 0, err);
    assert.equal(await clients(), "1,2");
  });
});
