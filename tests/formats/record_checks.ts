import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { Buffer } from "node:buffer";
import { ApiKey } from "../../agent/api/tls/own_certificate.ts";
import { ApiTokens } from "../../agent/api/tokens/mod.ts";
import { LEFT_PREFIX, PROXY_PREFIX } from "../../agent/cluster/records/core/record.ts";
import type { RecordStore } from "../../agent/cluster/records/records.ts";
import { storedScopes } from "../../agent/cluster/secrets/scope_records.ts";
import { RegistryLogins } from "../../agent/cluster/secrets/registry_logins.ts";
import { RequestRecords, type RequestRecordsOptions } from "../../agent/cluster/state/request_records.ts";
import { SubnetRecords } from "../../agent/cluster/subnets/subnet_records.ts";
import { CertificateRecords } from "../../agent/network/certificates/certificate_records.ts";
import { UnfinishedPurges } from "../../agent/operations/purge/unfinished_purges.ts";
import { NameOwners } from "../../agent/trust/usage/owners.ts";
import { PortAccessRecords } from "../../agent/network/ports/access/records.ts";
import { Closure } from "../../proto/gen/hypercore/v1/port_access_pb.ts";
import { MemberAddresses } from "../../agent/network/member_addresses.ts";
import { parseTunnelEndpoint, TUNNEL_PREFIX } from "../../agent/network/tunnel/ends.ts";
import { AlertRecords } from "../../agent/operations/alerts/alert_records.ts";
import { OffsiteRecords } from "../../agent/operations/offsite/offsite_records.ts";
import { readSettings } from "../../agent/operations/settings/setting_records.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { ImageVersionRecords } from "../../agent/apps/versions/image_version_records.ts";
import { ScheduleRecords } from "../../agent/scheduling/cron/schedule_records.ts";
import {
  DirectoryRecords,
  type DirectoryRecordsOptions,
} from "../../agent/scheduling/placement/directory_records.ts";
import { PoolRecords } from "../../agent/scheduling/pools/pool_records.ts";
import { secretKey } from "../../agent/spec/secrets.ts";
import { BackupRecords } from "../../agent/storage/backups/backup_records.ts";
import { imageKeyOf, ImageRecords } from "../../agent/storage/images/image_records.ts";
import { SettingsManager } from "../../agent/storage/mirrors/settings.ts";
import { copiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { HomeNodeRecords } from "../../agent/storage/volumes/home_node_records.ts";
import {
  ReadDirectories,
  type ReadDirectoriesOptions,
} from "../../agent/storage/volumes/read_directories.ts";
import { VolumeRecords } from "../../agent/storage/volumes/volume_records.ts";
import { silentLog as log } from "../../runtime/lib/log.ts";
import { fake } from "../support/fake.ts";
import { AT_MS, DIGEST, enrolledIn, GONE_ID, LEFT_ID, READER } from "./sample_values.ts";

const has = assert.partialDeepStrictEqual;
const DIRECTORY = { path: "/srv/blog/data", volume: "blog_data" };
const TARGET = { url: "sftp:backup@store.example.com:/shop" };

/** For each kind of record, what the product's reader must find in the samples. */
export const RECORD_CHECKS: Record<string, (records: RecordStore) => void | Promise<void>> = {
  "member"(records) {
    const names = enrolledIn(records).everyone.map(({ name }) => name);
    assert.deepEqual(names.sort(), ["n1", "n2", "n3", "n4", "n5"]);
  },
  "denied": (records) => assert.deepEqual(enrolledIn(records).revoked, [{ id: GONE_ID, name: "n5" }]),
  "left": (records) => assert.deepEqual(records.get(LEFT_PREFIX + LEFT_ID)?.value, Uint8Array.of(1)),
  "join-token"(records) {
    has(enrolledIn(records).tokens(), [{
      uses: 2,
      expiresAtMs: BigInt(AT_MS + 3_600_000),
      usedBy: [LEFT_ID],
    }]);
  },
  "subnet": (records) =>
    assert.match(new SubnetRecords(records).claims.get(idOf(records, "n2"))!.cidr, /\.0\/24$/),
  "pool/subnets": (records) => has(new SubnetRecords(records).pool, { cidr: "10.88.0.0/16", sinceMs: AT_MS }),
  "proxy"(records) {
    const { subject } = new X509Certificate(records.get(PROXY_PREFIX + idOf(records, "n1"))!.value!);
    assert.match(subject, /hypercore\.internal/);
  },
  "tunnel"(records) {
    const end = parseTunnelEndpoint(records.get(TUNNEL_PREFIX + idOf(records, "n1"))!);
    has(end, { kind: "wireguard", host: "192.0.2.1", port: 51_820 });
  },
  "scope-purge"(records) {
    assert.deepEqual(new UnfinishedPurges(records).list(), ["gone-*"]);
  },
  "name-owner"(records) {
    assert.equal(new NameOwners(records).ownedSinceMs("acme-shop"), AT_MS);
  },
  "port-access"(records) {
    const closedBy = { [idOf(records, "n1")]: Closure.ALL };
    has(new PortAccessRecords(records).list(), [{ hostPorts: "5432", owner: "blog", closedBy }]);
  },
  async "node-addresses"(records) {
    const found = Promise.withResolvers<unknown>();
    await using _addresses = new MemberAddresses({
      nodeId: LEFT_ID,
      addresses: () => [],
      networks: { setClusterNetworks: () => Promise.resolve() },
      proxy: { setClusterAddresses: ({ nodes }) => Promise.resolve(found.resolve(nodes)) },
      subnets: { pool: "10.88.0.0/16", allOf: () => [], listen: () => () => {} },
      records,
      enrolled: enrolledIn(records),
      log,
    });
    has(await found.promise, [{ addresses: ["192.0.2.1", "2001:db8::1"] }]);
  },
  "request"(records) {
    const requests = new RequestRecords(
      fake<RequestRecordsOptions>({ records, enrolled: enrolledIn(records), log }),
    );
    const stored = [...requests.nodeIds()].flatMap((
      id,
    ) => [...requests.ofNode(id)?.instances.values() ?? []]);
    const database = stored.find(({ request }) => request.imageRef === "db:1");
    has(database, { state: { mirrored: true }, request: { memory: 64, volumeCopies: 2 } });
  },
  "eviction"(records) {
    const [rangeTombstone] = records.table.rangeTombstonesOf("image");
    const version = { counter: 1, writer: idOf(records, "n1") };
    const managed = ["old:1", "old:3"].map((name) =>
      rangeTombstone.covers({ key: imageKeyOf(name), version })
    );
    assert.deepEqual(managed, [true, false]);
  },

  "secret": (records) => assert.equal(textOf(records.open(records.get(secretKey("db-password"))!)), "sample"),
  "registry"(records) {
    has(new RegistryLogins(records).find("registry.example.com"), { username: "deploy", password: "sample" });
  },
  "scope": (records) =>
    has(storedScopes(records), [{ scope: "shop", isContained: true, hasDiskShare: true }]),
  "api-token": (records) =>
    has(new ApiTokens(records).list(), [{ name: "pipeline", role: "operate", scope: "shop" }]),
  async "certificate/api-key"(records) {
    const key = Buffer.from(await new ApiKey(records).get());
    assert.equal(createPrivateKey({ key, format: "der", type: "pkcs8" }).asymmetricKeyType, "ec");
  },
  "setting": (records) =>
    assert.deepEqual(readSettings(records).inForce, { "acme-email": ["ops@example.com"] }),

  "domain-certificate"(records) {
    has(new CertificateRecords(records).certificates(), [{ name: "shop.example.com", notBeforeMs: AT_MS }]);
  },
  "certificate-order"(records) {
    has(new CertificateRecords(records).order("*.example.com"), {
      account: "first",
      failures: 2,
      problem: "no answer",
    });
  },
  "certificate-request"(records) {
    has(new CertificateRecords(records).order("blog.example.com"), { requestedMs: BigInt(AT_MS) });
  },
  "acme-account"(records) {
    has(new CertificateRecords(records).accounts().get("first"), {
      directory: "https://acme.example.com/directory",
    });
  },

  "app": (records) => assert.match(new AppStore(records).record("shop")!.revision, /^1-/),
  "app-revision"(records) {
    const mounts = [{ type: "volume", source: "shop_pg", target: "/data" }];
    const template = {
      imageRef: "db:1",
      memory: 64,
      volumeCopies: 2,
      mounts,
      health: { test: ["CMD", "true"] },
    };
    has(new AppStore(records).releases("shop"), [{ service: { name: "db", template } }]);
  },
  "app-rollout"(records) {
    const apps = new AppStore(records);
    has(apps.rollout("shop")?.value, { phase: "done", serving: apps.record("shop")!.revision });
  },
  "content"(records) {
    const apps = new AppStore(records);
    const [file] = apps.releases("pages")[0].service.template.files;
    assert.deepEqual([file.target, textOf(apps.revisions.content(file.record)!)], ["/index.html", "Welcome"]);
  },
  "app-hostnames": (records) =>
    assert.deepEqual(new AppStore(records).hostnames("blog"), { "web.1": "0123456789ab" }),
  "app-images"(records) {
    has(new ImageVersionRecords(records).get("blog", "blog:1"), { digest: DIGEST, isPending: true });
  },
  "image": (records) => has(new ImageRecords(records).get("blog:1"), { digest: DIGEST, nodeName: "n1" }),
  "schedule"(records) {
    const { times, request } = new ScheduleRecords(records).find("report")!;
    assert.deepEqual(
      [times.expression, times.timeZone, request.imageRef],
      ["@yearly", "Europe/Berlin", "report:1"],
    );
  },
  "sandbox-pool"(records) {
    const request = { imageRef: "box:1", env: ["KEY=sample"] };
    has(new PoolRecords(records).get("shop-base"), {
      id: "0123456789ab",
      size: 8,
      createdAtMs: AT_MS,
      request,
    });
  },
  "schedule-run"(records) {
    const schedules = new ScheduleRecords(records);
    has(schedules.lastRun(schedules.find("report")!.id), { dueMs: AT_MS, problem: "no room", missed: 2 });
  },

  "app-folders"(records) {
    has(new AppStore(records).directories.get("blog"), {
      volumes: [DIRECTORY],
      excluded: ["/srv/blog/cache"],
    });
  },
  "app-home": (records) =>
    has(homesIn(records).assigned("blog"), { node: "n1", askedAtMs: AT_MS, isMovedIn: true }),
  "home": (records) =>
    has(homesIn(records).of("blog"), { nodeId: idOf(records, "n1"), folders: [DIRECTORY] }),
  "failback": (records) =>
    has(homesIn(records).groupWith(["blog_data"])?.group, { name: "web", isAway: true }),
  "moved-away": (records) => assert(homesIn(records).isMovedAway(homesIn(records).groupWith(["blog_data"])!)),
  "folder"(records) {
    const uses = new DirectoryRecords(fake<DirectoryRecordsOptions>({ records })).uses();
    has(uses, [{ owner: "uploader", nodeId: idOf(records, "n1"), paths: ["/srv/uploads"] }]);
  },
  async "read-folder"(records) {
    const manager = fake<ReadDirectoriesOptions["manager"]>({ findSources: () => Promise.resolve([]) });
    const directories = new ReadDirectories(
      fake<ReadDirectoriesOptions>({ nodeName: "n2", records, manager }),
    );
    await assert.rejects(directories.require(READER), /lacks the files that "n1" has there/);
  },

  "volume"(records) {
    const register = registerIn(records);
    assert.equal(register.holder, idOf(records, register.holderName));
    const members = ["n1", "n2", "n3"].map((name) => idOf(records, name));
    assert.deepEqual(register.voters.map(({ nodeId }) => nodeId).sort(), members.sort());
    assert.deepEqual(copiesOf(register).map(({ isInSync }) => isInSync), [true, true]);
  },
  "volume-default/copies"(records) {
    assert.equal(new SettingsManager(fake({}), { held: fake({}), records }).byDefault, 2);
  },
  "backup"(records) {
    const [{ nodeId, nodeName }] = new BackupRecords(records).places(registerIn(records).id);
    assert.equal(nodeId, idOf(records, nodeName));
  },
  "backup-key": (records) =>
    assert.match(new BackupRecords(records).key(registerIn(records).id)!.password, /^[\da-f]{64}$/),

  "offsite/settings": (records) => has(new OffsiteRecords(records).settings(), { target: TARGET, keep: 12 }),
  "offsite/progress": (records) =>
    assert.match(new OffsiteRecords(records).progress(TARGET).label, /^1\.\d+$/),
  "offsite/recovery": (records) => assert.equal(new OffsiteRecords(records).recovery, "0123abcd"),
  "webhook/settings"(records) {
    has(new AlertRecords(records).webhook(), { url: "https://chat.example.com/hook", afterSeconds: 60 });
  },
  "webhook/problem": (records) => assert.equal(new AlertRecords(records).problem(), "status 503"),
  "alert": (records) =>
    has(new AlertRecords(records).reported(), [{ topic: "node", subject: "n4", text: "n4 has left" }]),
};

/** Returns the register of the mirrored volume. */
export function registerIn(records: RecordStore): Register {
  const votes = { get: () => undefined, list: () => [] };
  return new VolumeRecords({ nodeId: LEFT_ID, records, votes }).registers("shop_pg")[0];
}

function idOf(records: RecordStore, node: string): string {
  return enrolledIn(records).everyone.find(({ name }) => name === node)!.id;
}

function homesIn(records: RecordStore): HomeNodeRecords {
  return new HomeNodeRecords({ nodeId: LEFT_ID, records });
}

function textOf(bytes: Uint8Array): string {
  return new TextDecoder().decode(bytes);
}
