import assert from "node:assert/strict";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { postgresImage } from "../../support/postgres.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, hasFailedInGossip, listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { DATA, IMAGE, SPAWN, Table } from "../../e2e/support/postgres_table.ts";

/** Size of a response that no buffer on its way can hold, bytes. */
const DOWNLOAD_BYTES = 50_000_000;

/** Opens a session with the database at `address`, from a host or from the network namespace of one of its workloads. */
function openSession(host: TestHost, { address, netns }: { address: string; netns?: string }) {
  const enter = netns === undefined ? [] : ["nsenter", `--net=/run/netns/${netns}`];
  const [program, ...args] = [...enter, "psql", "-h", address, "-U", "postgres", "-qAt"];
  const psql = host.spawn(program, args, { stdin: "piped", stdout: "piped", stderr: "null" });
  const input = psql.stdin.getWriter(), output = psql.stdout.pipeThrough(new TextDecoderStream()).getReader();
  return {
    /** Returns the process id of the server's side, which differs between sessions; undefined if the session has ended. */
    async serverPid({ afterS = 0 } = {}): Promise<string | undefined> {
      await input.write(new TextEncoder().encode(`select pg_backend_pid() from pg_sleep(${afterS});\n`));
      return (await output.read()).value;
    },
    /** Begins a download. Returns a function that reads the rest, and returns the number of all bytes. */
    async download(): Promise<() => Promise<number>> {
      const rows = `select repeat('x', 999) from generate_series(1, ${DOWNLOAD_BYTES / 1_000})`;
      await input.write(new TextEncoder().encode(`copy (${rows}) to stdout;\n`));
      let bytes = (await output.read()).value!.length;
      return async () => {
        for (let part; bytes < DOWNLOAD_BYTES && (part = (await output.read()).value);) bytes += part.length;
        return bytes;
      };
    },
    async [Symbol.asyncDispose](): Promise<void> {
      await input.close();
      await output.cancel();
      await psql[Symbol.asyncDispose]();
    },
  };
}

Deno.test("PostgreSQL keeps its data while a node is isolated, and when it moves", async () => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan", "--respawn-on-node-failure"],
    spareHosts: 1,
  });
  const [n1, n2, n3] = cluster.agents;
  const image = await postgresImage();
  // Only n1 has the image yet, so the database is placed there.
  await n1.load(image, IMAGE);
  const spawn = [...SPAWN, "--volume", `pg:${DATA}`, "--network", "shop", "--publish", "5432:5432"];
  const { id } = JSON.parse(await n1.ok(...spawn));
  // With the image, the isolated node would be able to start a second copy.
  await Promise.all([n2, n3].map((node) => node.load(image, IMAGE)));
  // All queries come from another node, through the private network.
  const client = ["--node", "n2", "--network", "shop", "--env", "PGHOST=db", "--entrypoint", "sleep"];
  const shell = await n1.spawn(
    "--image-ref",
    IMAGE,
    "--mem",
    "64",
    ...client,
    "--stop-timeout",
    "0",
    "infinity",
  );
  const table = new Table(n1, id, shell);
  await table.create();
  await table.insert();
  await cluster.until("n3 knows it", async () => (await findOn(n3, id))?.status === "running");
  await cluster.until("n3 serves its port", async () => {
    const query = ["-h", "127.0.0.1", "-U", "postgres", "-Atc", "select count(*) from t"];
    return (await n3.host.run("psql", ...query).catch(() => undefined))?.stdout === "1\n";
  });
  const countsAsDead = (name: string) =>
    cluster.until(`n3 counts ${name} as dead`, () => hasFailedInGossip(n3, name), {
      isUrgent: true,
    });
  const outside = cluster.lan.hosts[3];
  const { address } = JSON.parse(await n1.ok("inspect", "db", "--json"));
  const netns = (await n2.host.guestNetns()).find((name) => name.includes(shell));
  await using session = openSession(n2.host, { address, netns });
  await using direct = openSession(outside, { address: TestLan.address(0) });
  await using forwarded = openSession(outside, { address: TestLan.address(1) });
  await using watched = openSession(outside, { address: TestLan.address(2) });
  const serverPids = () => Promise.all([session, watched].map((each) => each.serverPid()));
  const pids = await serverPids();
  assert.match(pids.join(""), /^\d+\n\d+\n$/);
  const downloads = await Promise.all([direct, forwarded].map((each) => each.download()));
  for (const signal of ["SIGKILL", "SIGTERM"] as const) {
    await Promise.all([n1, n2].map((node) => node.end(signal)));
    if (signal === "SIGKILL") await countsAsDead("n1");
    assert.deepEqual(await serverPids(), pids, `the sessions continue after ${signal}`);
    await Promise.all([n1, n2].map((node) => node.run()));
    await cluster.isWhole();
  }
  for (const rest of downloads) assert.equal(await rest(), DOWNLOAD_BYTES);
  assert.deepEqual(await serverPids(), pids, "the sessions continue with new agents");

  // These clients send nothing while they wait, so only a reset ends them.
  let waiting = 2;
  for (const each of [session, watched]) void each.serverPid({ afterS: 3_600 }).then(() => waiting--);
  await cluster.until("both queries run", async () => {
    const query = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
    return (await n1.host.run("psql", "-h", address, "-U", "postgres", "-Atc", query)).stdout === "2\n";
  });
  await cluster.lan.cut([0], [1, 2]);
  await cluster.until("the connections to a dead node end", () => waiting === 0);
  const connect = ["psql", "-U", "postgres", "-c", "", "-h"];
  await assert.rejects(n2.host.run("nsenter", `--net=/run/netns/${netns}`, ...connect, address), /refused/);
  await assert.rejects(outside.run("env", ...connect, TestLan.address(2)), /refused/);
  await cluster.heal();

  await cluster.lan.cut([2], [0, 1]);
  for (const name of ["n1", "n2"]) await countsAsDead(name);
  const { reason } = JSON.parse(await n3.ok("inspect", "db", "--json"));
  assert.equal(reason, 'waits for node "n1": its data is there');
  const other = ["spawn", "--image-ref", IMAGE, "--volume"];
  assert.match((await n3.cli([...other, `pg:${DATA}`])).err, /volume "pg" belongs to/);
  assert.match(
    (await n3.cli([...other, `new:${DATA}`])).err,
    /it may exist on another node: only 1 of 3 members/,
  );
  await table.insert();
  assert.deepEqual((await listOn(n3)).filter(({ node }) => node === "n3"), []);
  await cluster.heal();
  await cluster.until("n3 sees it running", async () => (await findOn(n3, id))?.status === "running");
  const { node, generation, restarts } = (await findOn(n3, id))!;
  assert.deepEqual({ node, generation, restarts }, { node: "n1", generation: 1, restarts: 0 });
  await table.isComplete();
  await n1.ok("stop", id);
  const next = JSON.parse(await n3.ok(...spawn));
  assert.equal(next.node, "n1");
  table.id = next.id;
  await table.isComplete();

  const primaries = async () => {
    const volumes: { name: string; node: string }[] = JSON.parse(await n1.ok("volume", "list", "--json"));
    return volumes.filter(({ name }) => name.startsWith("pg")).map((volume) => volume.node);
  };
  await table.insertDuring(n1.ok("move", "db", "--to", "n3", "--min-uptime", "1s"));
  await table.isComplete();
  assert.deepEqual(await primaries(), ["n3"]);

  const running = () => [n1, n3].filter((node) => node.workloadPids(table.id).length > 0);
  /** Starts a move between n1 and n3, and lets it fail while only the old node can decide who has the database. */
  const interrupt = async (
    fault: (from: LiveAgent, to: LiveAgent) => Promise<unknown>,
    repair: (from: LiveAgent, to: LiveAgent) => Promise<unknown>,
  ) => {
    const [from] = running();
    const to = from === n1 ? n3 : n1;
    const moving = n2.cli(["move", "db", "--to", to.name, "--min-uptime", "1s"]);
    const hasEnded = () => from.workloadPids(table.id).length === 0;
    await cluster.until("its process has ended", hasEnded, { isUrgent: true });
    await fault(from, to);
    await moving;
    await repair(from, to);
    await cluster.isWhole();
    await cluster.until("one node runs it, with the only copy of its data", async () => {
      const holding = await primaries();
      const nodes = running();
      return nodes.length === 1 && `${holding}` === nodes[0].name;
    });
    await cluster.until("n2 knows where it runs", async () => {
      const { status, node } = await findOn(n2, table.id) ?? {};
      return status === "running" && node === running()[0]?.name;
    });
    await table.isComplete();
  };
  await interrupt((from) => from.end("SIGKILL"), (from) => from.run());
  await interrupt((_, to) => to.end("SIGKILL"), (_, to) => to.run());
  await interrupt(() => cluster.lan.cut([0], [2]), () => cluster.lan.heal());

  // On n2 the copy fails after some files, because the file system has no more inodes.
  const volumes = `${n2.dataDir}/volumes`;
  await n2.host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "nr_inodes=200", "none", volumes);
  const refused = await n1.cli(["move", "db", "--to", "n2"]);
  assert.match(refused.err, /Cannot copy volume "pg": the disk is full/);
  await table.isComplete();
  await n2.host.run("umount", volumes);
  await table.insertDuring(n1.ok("move", "db", "--to", "n2", "--min-uptime", "1s"));
  await table.isComplete();
  assert.deepEqual(await primaries(), ["n2"]);
  await table.insertDuring(n1.ok("node", "drain", "n2", "--min-uptime", "1s"));
  await table.isComplete();
});
