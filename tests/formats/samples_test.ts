/** Reads what published releases have stored. If a test here fails, mend the code and not the samples: see docs/development/formats.md. */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { fromJsonString } from "@bufbuild/protobuf";
import { ApiTokens } from "../../agent/api/tokens/mod.ts";
import { ClusterSecrets } from "../../agent/cluster/members/cluster_secrets.ts";
import { kindOf, prefixesWhere } from "../../agent/cluster/records/core/kinds.ts";
import type { RecordStore } from "../../agent/cluster/records/records.ts";
import { derivedKeys } from "../../agent/cluster/records/sealing.ts";
import { checkSignature } from "../../agent/cluster/records/signing.ts";
import { MemoryRecordDisk, memoryStore } from "../../agent/cluster/records/testing.ts";
import { checkDataFormat, readDataFormat } from "../../agent/node/data_format.ts";
import { UnconfirmedRecords } from "../../agent/operations/admin/unconfirmed_records.ts";
import { recoverRecords } from "../../agent/operations/offsite/saved_records.ts";
import {
  backupsIn,
  isPartOf,
  newestMark,
  parseSnapshots,
  tagOf,
} from "../../agent/operations/offsite/snapshots.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { BackupRecords } from "../../agent/storage/backups/backup_records.ts";
import { RepositoryStore } from "../../agent/storage/backups/repository_store.ts";
import { VoteStore } from "../../agent/storage/volumes/vote_store.ts";
import { verifyRecord } from "../../agent/trust/beacon/signatures.ts";
import { decodeLabels, WITHOUT_LABELS } from "../../agent/workloads/labels.ts";
import { findContext, readContexts } from "../../cli/options/contexts.ts";
import { SavedClusterSchema } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { formatRefusal } from "../../runtime/lib/formats.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { journalFrom } from "./journal_text.ts";
import { RECORD_CHECKS, registerIn } from "./record_checks.ts";
import { COMPACT_REVISION } from "./sample_values.ts";
import { storedFields, storedMessages } from "./stored_fields.ts";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const RELEASES = readdirSync(HERE).filter((name) => /^\d/.test(name));
const has = assert.partialDeepStrictEqual;

for (const release of RELEASES) {
  const sample = (name: string) => readFileSync(`${HERE}${release}/${name}`, "utf8");

  Deno.test(`the records of ${release} are intact, and each kind keeps its meaning`, async () => {
    const records = await openRecords(release);
    for (const record of records.table.records) checkSignature(record, verifyRecord);
    for (const kind of kindsIn(release)) {
      assert(kind in RECORD_CHECKS, `nothing checks the records "${kind}"`);
      await Promise.try(RECORD_CHECKS[kind], records).catch((cause) => {
        throw new Error(`Cannot read the records "${kind}"`, { cause });
      });
    }
  });

  Deno.test(`the stored fields of ${release} keep number, name and type, or are reserved`, () => {
    const present = new Set(storedFields());
    const messages = storedMessages();
    const changed = sample("fields.txt").trimEnd().split("\n").filter((line) => {
      const [message, number, name] = line.split(" ");
      const { reservedRange = [], reservedName = [] } = messages.get(message)?.proto ?? {};
      const isReserved = reservedRange.some(({ start, end }) =>
        start <= Number(number) && Number(number) < end
      );
      return !present.has(line) && !(isReserved && reservedName.includes(name));
    });
    assert.deepEqual(changed, []);
  });

  Deno.test(`a voter of ${release} keeps its id and its vote on a register`, async () => {
    const disk = diskWith(sample("volume-votes.txt"));
    await using votes = await VoteStore.open({ disk, nowMs: Date.now, log: silentLog });
    const register = registerIn(await openRecords(release));
    has(register.voters, [{ id: votes.id, nodeId: register.holder }]);
    assert.deepEqual(votes.get(register.id)?.chosen, register);
  });

  Deno.test(`a backup catalog of ${release} is found by its key, and lists its backup`, async () => {
    const records = await openRecords(release);
    const { id } = registerIn(records);
    const { repository } = new BackupRecords(records).key(id)!;
    using dir = directoryWith(`${repository}/catalog.json`, sample("catalog.json"));
    const [catalog] = await new RepositoryStore(dir.path, { reserve: 0 }).catalogs(id);
    has(catalog, { repository, backups: [{ workload: "shop/db.1", volumes: [id] }] });
    assert.match(catalog.backups[0].snapshot, /^[\da-f]{64}$/);
    assert(catalog.backups[0].atMs > registerIn(records).createdAtMs);
  });

  Deno.test(`a data directory of ${release} is accepted, and so are its containers`, async () => {
    assert.match((await readDataFormat(HERE + release))!, /^\d+$/);
    await checkDataFormat(HERE + release);
    const replica = { application: "shop", service: "db", slot: 1 };
    const request = { imageRef: "db:1", replica, mounts: [{ source: "shop_pg" }], volumeCopies: 2 };
    has(decodeLabels(JSON.parse(sample("labels.json")), WITHOUT_LABELS), {
      request,
      isComplete: true,
      generation: 1,
      health: "healthy",
    });
  });

  Deno.test(`an offsite backup of ${release} is found, and its records are recovered`, async () => {
    const snapshots = parseSnapshots(sample("offsite-snapshots.json"));
    for (const each of snapshots) assert.equal(formatRefusal("offsite", tagOf(each, "format")), undefined);
    assert.equal(newestMark(snapshots)?.generation, 1);
    const backup = backupsIn(snapshots).at(-1)!;
    const saved = fromJsonString(SavedClusterSchema, sample("offsite-cluster.json"), {
      ignoreUnknownFields: true,
    });
    const [volume] = saved.volumes;
    has(backup, { isComplete: true, volumesAtMs: new Map([[volume.id, Number(volume.atMs)]]) });
    const parts = snapshots.filter((each) => isPartOf(each, backup));
    has(parts.map((each) => tagOf(each, "volume")), ["shop_pg"]);
    const records = await memoryStore({ keys: derivedKeys(() => [new Uint8Array(32)]) });
    await recoverRecords(saved.records, {
      records,
      apps: new AppStore(records),
      newId: () => "0".repeat(12),
      nowMs: Date.now,
    });
    // Recovered tokens are quarantined until the operator confirms them.
    const enrolled = { everyone: [], revoked: [] };
    await new UnconfirmedRecords({ records, enrolled, recordKinds: () => [] }).confirm("backup", []);
    for (const kind of ["secret", "setting", "api-token", "schedule", "app-revision", "content"]) {
      await RECORD_CHECKS[kind](records);
    }
  });

  Deno.test(`a context of ${release} has its address, and its token is accepted`, async () => {
    const contexts = readContexts({ env: () => undefined, readTextFile: () => sample("contexts.json") });
    const { api, token } = findContext(contexts, contexts.current!);
    assert.equal(api, "https://shop.example.com:8000");
    has(new ApiTokens(await openRecords(release)).principalOf(token!), { name: "pipeline", role: "operate" });
  });
}

for (const release of RELEASES.filter((each) => !["0.4.0", "0.5.0"].includes(each))) {
  Deno.test(`a compact revision of ${release} is read whole`, async () => {
    const { application, key, value } = COMPACT_REVISION;
    assert.deepEqual(new AppStore(await openRecords(release)).revisions.get(application, key), value);
  });
}

Deno.test("each kind of record has a sample", () => {
  const kinds = new Set(prefixesWhere(() => true).map((prefix) => prefix.replace(/\/$/, "")));
  const sampled = new Set(RELEASES.flatMap((release) => [...kindsIn(release)]));
  assert.deepEqual(kinds, sampled);
});

/** Returns the kinds of a release's sample records. Where a kind has fixed keys, each of them counts as one. */
function kindsIn(release: string): Set<string> {
  const keys = readFileSync(`${HERE}${release}/records.txt`, "utf8").match(/^[a-z]\S+/gm)!;
  return new Set(keys.map((key) => key in RECORD_CHECKS ? key : kindOf(key)));
}

/** Opens a release's records as another member would. Writing to them fails. */
async function openRecords(release: string): Promise<RecordStore> {
  const sample = (name: string) => readFileSync(`${HERE}${release}/${name}`, "utf8");
  using dir = directoryWith("cluster.keyring", sample("cluster.keyring"));
  const secrets = await ClusterSecrets.open(dir.path);
  const disk = diskWith(sample("records.txt"));
  const records = await memoryStore({ disk, keys: derivedKeys(() => secrets.all), isEnforced: () => true });
  assert(disk.damaged === undefined, "the file counts as damaged");
  return records;
}

function diskWith(journal: string): MemoryRecordDisk {
  return Object.assign(new MemoryRecordDisk(), {
    content: journalFrom(journal),
    error: new Error("it is a sample"),
  });
}

function directoryWith(name: string, text: string): Disposable & { path: string } {
  const path = Deno.makeTempDirSync({ prefix: "hc-samples-" });
  Deno.mkdirSync(dirname(`${path}/${name}`), { recursive: true });
  Deno.writeTextFileSync(`${path}/${name}`, text, { mode: 0o600 });
  return { path, [Symbol.dispose]: () => Deno.removeSync(path, { recursive: true }) };
}
