/**
 * Writes the samples of this build's formats into a new folder: `deno run -A write_samples.ts VERSION` in this one.
 * Needs root and restic. All keys and passwords in them belong to a cluster that exists only during this run.
 *
 * @module
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import { globSync } from "node:fs";
import { ClusterSecrets, SECRETS_FILE } from "../../agent/cluster/members/cluster_secrets.ts";
import { journalBytes, readJournal } from "../../agent/cluster/records/core/journal.ts";
import { derivedKeys } from "../../agent/cluster/records/sealing.ts";
import { MemoryRecordDisk, memoryStore } from "../../agent/cluster/records/testing.ts";
import { decodeEntry } from "../../agent/cluster/records/wire.ts";
import { FORMAT_FILE, markDataFormat } from "../../agent/node/data_format.ts";
import { OffsiteRecords } from "../../agent/operations/offsite/offsite_records.ts";
import { recordAuthor } from "../../agent/trust/beacon/signatures.ts";
import { contextsPath } from "../../cli/options/contexts.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { FORMATS } from "../../runtime/lib/formats.ts";
import { MirroredShop, VOLUME } from "../cluster/mirrored_shop.ts";
import { clientOf, type TestNode, untilRecordsAgree } from "../cluster/nodes.ts";
import { journalLine } from "./journal_text.ts";
import { addRareRecords } from "./rare_records.ts";
import { storedFields } from "./stored_fields.ts";

const [directory] = Deno.args;
await Deno.mkdir(directory);
await using stack = new AsyncDisposableStack();
const target = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
const shop = stack.use(new MirroredShop());
const { holder } = await shop.start();
const [n1] = shop.nodes;

await cli("secret set db-password", "sample");
await cli("settings set acme-email ops@example.com");
await cli("volume default --copies 2");
await cli("spawn report:1 --name report --schedule @yearly --time-zone Europe/Berlin");
const token = await cli("token create pipeline --role operate --scope shop");
await deployPages();
await shop.commit(holder, "first row");
await clientOf(n1, AppService).backup({ application: "shop" });
await cli(`backup offsite set ${target} --keep 12`);
await cli("backup offsite backup");
await untilRecordsAgree(shop.nodes);

await markDataFormat(n1.dataDir, FORMATS.data);
for (const name of [FORMAT_FILE, SECRETS_FILE]) {
  await write(name, await Deno.readTextFile(`${n1.dataDir}/${name}`));
}
await write("fields.txt", `${storedFields().join("\n")}\n`);
await write(
  "labels.json",
  json((await holder.engine.list()).find(({ labels }) => json(labels).includes(VOLUME))!.labels),
);
await writeRecords(n1);
await writeVotes(holder);
await writeCatalog();
await writeOffsite();
await writeContexts();

async function cli(line: string, input = ""): Promise<string> {
  const args = [...line.split(" "), "--api", `127.0.0.1:${n1.running.apiAddress.port}`];
  const { code, out, err } = await runCli(args, { stdin: new Blob([input]).stream() });
  assert.equal(code, 0, `${line}: ${out}${err}`);
  return out.trim();
}

/** Deploys an application with a file and no volume. */
async function deployPages(): Promise<void> {
  const data = new TextEncoder().encode("Welcome");
  const digest = hash("sha256", data).slice(0, 32);
  const template = {
    imageRef: "web:1",
    memory: 64,
    env: ["MODE=live"],
    health: { test: ["CMD", "true"], startIntervalMs: 1_000 },
    files: [{ record: `content/pages/${digest}`, target: "/index.html" }],
  };
  const contents = [{ digest, data }];
  const application = { name: "pages", services: [{ name: "web", template }], contents };
  await Array.fromAsync(clientOf(n1, AppService).deploy({ application }));
}

/** Keeps the last entry of each key. */
async function writeRecords({ dataDir, identity }: TestNode): Promise<void> {
  const disk = new MemoryRecordDisk();
  disk.content = await Deno.readFile(`${dataDir}/cluster/records`);
  const secrets = await ClusterSecrets.open(dataDir);
  const keys = derivedKeys(() => secrets.all);
  await using records = await memoryStore({ disk, author: recordAuthor(identity), keys, maxTombstones: 1 });
  await addRareRecords(records, identity.nodeId);
  const lines = new Map(
    readJournal(disk.content).entries.flatMap((bytes) => {
      const entry = decodeEntry(bytes)!;
      if (entry.kind === "record" && records.table.get(entry.record.key) === undefined) return [];
      const label = entry.kind === "record" ? entry.record.key : `(${entry.kind})`;
      // Those of the other nodes are the addresses of this machine.
      if (label.startsWith("node-addresses/") && !label.endsWith(identity.nodeId)) return [];
      return [[label, journalLine(label, journalBytes([bytes]))]];
    }),
  );
  await write("records.txt", [...lines.values()].sort().join(""));
}

/** Keeps the id of the voter, and its last vote. */
async function writeVotes({ dataDir }: TestNode): Promise<void> {
  const { entries } = readJournal(await Deno.readFile(`${dataDir}/cluster/volume-votes`));
  const lines = [
    journalLine("(voter)", journalBytes([entries[0]])),
    journalLine(VOLUME, journalBytes([entries.at(-1)!])),
  ];
  await write("volume-votes.txt", lines.join(""));
}

async function writeCatalog(): Promise<void> {
  const [path] = shop.nodes.flatMap(({ dataDir }) => globSync(`${dataDir}/backups/*/catalog.json`));
  await write("catalog.json", await Deno.readTextFile(path));
}

async function writeOffsite(): Promise<void> {
  const env = { RESTIC_PASSWORD: new OffsiteRecords(n1.running.records).settings()!.target.recoveryKey };
  const restic = (...args: string[]) =>
    execFileSync("restic", ["--no-cache", "--repo", target, ...args], {
      env: { ...Deno.env.toObject(), ...env },
      encoding: "utf8",
    });
  const listed: { id: string; hostname: string; tags: string[] }[] = JSON.parse(
    restic("snapshots", "--json"),
  );
  // The other fields are restic's own, and name this machine.
  await write(
    "offsite-snapshots.json",
    json(listed.map(({ id, hostname, tags }) => ({ id, hostname, tags }))),
  );
  const { id } = listed.findLast(({ tags }) => tags.includes("cluster"))!;
  await write("offsite-cluster.json", restic("dump", id, "cluster.json"));
}

async function writeContexts(): Promise<void> {
  const world = { env: { HYPERCORE_TOKEN: token }, files: {} as Record<string, string> };
  await runCli(["context", "add", "live", "--api", "https://shop.example.com:8000"], world);
  await runCli(["context", "use", "live"], world);
  await write("contexts.json", world.files[contextsPath({ env: () => undefined })]);
}

function write(name: string, text: string): Promise<void> {
  return Deno.writeTextFile(`${directory}/${name}`, text);
}

function json(value: unknown): string {
  return `${JSON.stringify(value, null, 2)}\n`;
}
