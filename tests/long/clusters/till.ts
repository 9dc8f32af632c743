import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import type { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { DATA } from "../../e2e/support/postgres_table.ts";

/**
 * Commits rows, and adds a line to a file for each. At its start it notes how many of both it has found. After its stop signal it waits
 * for the file `may-stop`.
 */
const TILL = `
trap 'rm /tmp/found; touch /receipts/stopping; until [ -e /receipts/may-stop ]; do sleep 0.1; done; exit' INT
touch /receipts/lines
until psql -qc 'create table if not exists sales ()'; do sleep 0.5; done
echo "$(psql -qAtc 'select count(*) from sales') $(wc -l </receipts/lines)" >/tmp/found
while psql -qc 'insert into sales default values'; do echo >>/receipts/lines; sleep 0.2; done
while :; do sleep 0.1; done`;

/**
 * Backs up and restores an application on two nodes while it writes: a database in the volume of its image, and a client with a named
 * volume. `image` is that of `postgresImage`.
 */
export async function restoreTill(cluster: LiveCluster, image: string): Promise<void> {
  const [n1, n2, n3] = cluster.agents;
  const project = `${n3.dir}/till`;
  await Deno.mkdir(project);
  const on = (node: string, test: string[]) => ({
    image,
    mem_limit: "256m",
    deploy: { placement: { constraints: [`node.hostname == ${node}`] } },
    healthcheck: { test: ["CMD", ...test], interval: "1s", start_period: "5m" },
  });
  const services = {
    db: on("n1", ["psql", "-qc", "select 1"]),
    client: {
      ...on("n2", ["test", "-s", "/tmp/found"]),
      entrypoint: ["sh", "-c", TILL.replaceAll("$", "$$$$")],
      environment: { PGHOST: "db" },
      volumes: ["receipts:/receipts"],
      tmpfs: [DATA],
      stop_grace_period: "5m",
    },
  };
  await Deno.writeTextFile(
    `${project}/compose.yaml`,
    JSON.stringify({ services, volumes: { receipts: {} } }),
  );
  await n3.ok("deploy", "-f", `${project}/compose.yaml`);
  const receipts = `${n2.dataDir}/volumes/till_receipts/data`;
  const mayStop = () => Deno.writeTextFile(`${receipts}/may-stop`, "");
  const lines = (dir = receipts) => Deno.statSync(`${dir}/lines`).size;
  const sellsMore = (than: number) => cluster.until("it has sold more", () => lines() > than + 2);
  await sellsMore(0);

  const before = lines();
  const { at, volumes } = JSON.parse(await n3.ok("backup", "till", "--json"));
  const after = lines();
  assert.match(volumes.join(), /^till\.db\.\.[\w.]+--1,till_receipts$/);
  await sellsMore(after);
  const isAtRestorePoint = async () => {
    const [rows, found] = (await n3.ok("exec", "till/client", "cat", "/tmp/found")).split(" ").map(Number);
    assert(before <= found && found <= after, `${found} lines, but ${before} to ${after} at the backup`);
    assert([0, 1].includes(rows - found), `${rows} rows and ${found} lines are not of one moment`);
  };

  // The agent of the database dies after it has prepared the restore, while the other node still stops the client.
  const interrupted = n3.cli(["backup", "restore", "till"]);
  const dir = `${n1.dataDir}/volumes`;
  const isPrepared = () =>
    Deno.readDirSync(dir).some(({ name }) => existsSync(`${dir}/${name}/.prepared.json`));
  await cluster.until("n1 is prepared", isPrepared);
  await cluster.until("n2 stops the client", () => existsSync(`${receipts}/stopping`));
  await n1.end("SIGKILL");
  await n1.run();
  await cluster.until("n1 has withdrawn from the restore", () => !isPrepared());
  await mayStop();
  assert.match((await interrupted).err, /node "n1"/);
  await cluster.isWhole();
  await cluster.until("both services run with their former data", async () => {
    const { status, services } = JSON.parse(await n2.ok("apps", "till", "--json"));
    return status === "running" && services.every((each: { restoredAt?: object }) => !each.restoredAt) &&
      (await n3.cli(["exec", "till/client", "test", "-s", "/tmp/found"])).code === 0;
  });
  const [rows, found] = (await n3.ok("exec", "till/client", "cat", "/tmp/found")).split(" ").map(Number);
  assert(found > after && rows >= found, `${rows} rows and ${found} lines, but ${after} at the backup`);

  await sellsMore(after);
  await mayStop();
  const restored = JSON.parse(await n3.ok("backup", "restore", "till", "--at", at, "--json"));
  await mayStop();
  await isAtRestorePoint();
  assert(lines(`${n2.dataDir}/volumes/${restored.volumes[1].keptAs}/data`) > after);
  assert.match(await n3.ok("apps", "till"), /^till: .*, restored\n/);
  await n3.ok("backup", "acknowledge", "till");
  assert.doesNotMatch(await n3.ok("apps", "till"), /restored/);
}
