import { create } from "@bufbuild/protobuf";
import { ApiKey } from "../../agent/api/tls/own_certificate.ts";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { LEFT_PREFIX } from "../../agent/cluster/records/core/record.ts";
import type { RecordStore } from "../../agent/cluster/records/records.ts";
import { RegistryLogins } from "../../agent/cluster/secrets/registry_logins.ts";
import { SubnetRecords } from "../../agent/cluster/subnets/subnet_records.ts";
import { CertificateRecords } from "../../agent/network/certificates/certificate_records.ts";
import { MemberAddresses } from "../../agent/network/member_addresses.ts";
import { PortAccessRecords } from "../../agent/network/ports/access/records.ts";
import { encodeTunnelEndpoint, TUNNEL_PREFIX } from "../../agent/network/tunnel/ends.ts";
import { AlertRecords } from "../../agent/operations/alerts/alert_records.ts";
import { OffsiteRecords } from "../../agent/operations/offsite/offsite_records.ts";
import { UnfinishedPurges } from "../../agent/operations/purge/unfinished_purges.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { REVISION } from "../../agent/apps/store/keys.ts";
import { encodeCompact } from "../../agent/apps/store/revision_encoding.ts";
import { ImageVersionRecords } from "../../agent/apps/versions/image_version_records.ts";
import { ScheduleRecords } from "../../agent/scheduling/cron/schedule_records.ts";
import {
  DirectoryRecords,
  type DirectoryRecordsOptions,
} from "../../agent/scheduling/placement/directory_records.ts";
import { PoolRecords } from "../../agent/scheduling/pools/pool_records.ts";
import { tcpPort } from "../../agent/spec/ports.ts";
import { ImageRecords } from "../../agent/storage/images/image_records.ts";
import { HomeNodeRecords } from "../../agent/storage/volumes/home_node_records.ts";
import {
  ReadDirectories,
  type ReadDirectoriesOptions,
} from "../../agent/storage/volumes/read_directories.ts";
import { NameOwners } from "../../agent/trust/usage/owners.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { TroubleSchema, WebhookSchema } from "../../proto/gen/hypercore/v1/alert_pb.ts";
import { AppFoldersSchema, ImageVersionSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { HomeGroupSchema, HomeNodeSchema } from "../../proto/gen/hypercore/v1/home_pb.ts";
import { Closure } from "../../proto/gen/hypercore/v1/port_access_pb.ts";
import { silentLog as log } from "../../runtime/lib/log.ts";
import { fake } from "../support/fake.ts";
import { AT_MS, COMPACT_REVISION, DIGEST, enrolledIn, GONE_ID, LEFT_ID, READER } from "./sample_values.ts";

/**
 * Adds the records that a cluster in one process does not write, because they need other machines, servers, real paths or much time.
 * `records` are those of the node n1, and may keep one tombstone in a quota.
 */
export async function addRareRecords(records: RecordStore, nodeId: string): Promise<void> {
  await addMembers(records, nodeId);
  await addNetwork(records, nodeId);
  await addCertificates(records);
  await addImages(records, nodeId);
  await addDirectories(records, nodeId);
  await addOperations(records);
  const { application, key, value } = COMPACT_REVISION;
  await records.put(`${REVISION}${application}/${key}`, encodeCompact(value), { isSecret: true });
}

async function addMembers(records: RecordStore, nodeId: string): Promise<void> {
  const enrolled = enrolledIn(records);
  await enrolled.deny({ id: GONE_ID, name: "n5" });
  const { id } = await enrolled.createToken({ ttlMs: 3_600_000, uses: 2 });
  await enrolled.redeem(id, { joiner: { id: LEFT_ID, name: "n4" }, isProved: () => true });
  await records.put((LEFT_PREFIX + LEFT_ID) as RecordKey, Uint8Array.of(1));
  const publicKey = new Uint8Array(32).fill(7).toBase64();
  const end = encodeTunnelEndpoint({ kind: "wireguard", host: "192.0.2.1", port: 51_820, publicKey });
  await records.put((TUNNEL_PREFIX + nodeId) as RecordKey, end);
}

async function addNetwork(records: RecordStore, nodeId: string): Promise<void> {
  await new SubnetRecords(records).putPool("10.88.0.0/16", AT_MS);
  await new PortAccessRecords(records).put(tcpPort(5432), {
    owner: "blog",
    closedBy: { [nodeId]: Closure.ALL },
  });
  const done = () => Promise.resolve();
  const addresses = new MemberAddresses({
    nodeId,
    addresses: () => ["192.0.2.1/24", "2001:db8::1/64"],
    networks: { setClusterNetworks: done },
    proxy: { setClusterAddresses: done },
    subnets: { pool: "10.88.0.0/16", allOf: () => [], listen: () => () => {} },
    records,
    enrolled: enrolledIn(records),
    log,
  });
  const written = Promise.withResolvers<unknown>();
  records.listen("node-addresses/", written.resolve);
  addresses.addressesChanged();
  await written.promise;
  await addresses[Symbol.asyncDispose]();
}

async function addCertificates(records: RecordStore): Promise<void> {
  const certificates = new CertificateRecords(records);
  const key = makeKey();
  const validity = { notBefore: new Date(AT_MS), notAfter: new Date(AT_MS + 86_400_000) };
  const chain = pem("CERTIFICATE", makeCertificate({ key, names: ["shop.example.com"], ...validity }));
  await certificates.putCertificate("shop.example.com", { chain, key });
  await certificates.putAccount("first", { directory: "https://acme.example.com/directory", key });
  await certificates.putOrder("*.example.com", { account: "first", failures: 2, problem: "no answer" });
  await certificates.requestOrder("blog.example.com", AT_MS);
  await new ApiKey(records).get();
}

async function addImages(records: RecordStore, nodeId: string): Promise<void> {
  const images = new ImageRecords(records);
  for (const name of ["old:1", "old:2", "old:3", "blog:1"]) {
    await images.put({ name: `docker.io/library/${name}`, digest: DIGEST, nodeId, nodeName: "n1" });
  }
  // The second tombstone is one too many, so an eviction replaces the first.
  await images.remove("old:1");
  await images.remove("old:2");
  const version = create(ImageVersionSchema, { imageRef: "blog:1", digest: DIGEST, isPending: true });
  await new ImageVersionRecords(records).put("blog", [version]);
  const login = { registry: "registry.example.com", username: "deploy", password: "sample" };
  await new RegistryLogins(records).add(login, () => Promise.resolve());
}

async function addDirectories(records: RecordStore, nodeId: string): Promise<void> {
  const directory = { path: "/srv/blog/data", volume: "blog_data" };
  const apps = new AppStore(records);
  await apps.directories.put(
    "blog",
    create(AppFoldersSchema, { volumes: [directory], excluded: ["/srv/blog/cache"] }),
  );
  await apps.putHostnames("blog", { "web.1": "0123456789ab" });
  const homes = new HomeNodeRecords({ nodeId, records });
  const assigned = { node: "n1", nodeId, askedAtMs: AT_MS, isMovedIn: true };
  await homes.assign("blog", create(HomeNodeSchema, assigned));
  await homes.publish("blog", { node: "n1", askedAtMs: AT_MS, folders: [directory] });
  const home = homes.nodeOf("blog")!;
  const group = create(HomeGroupSchema, { name: "web", volumes: ["blog_data"], isAway: true });
  await homes.setGroups(home, [group]);
  await homes.setMovedAway({ home, group }, true);
  const mounts = [{ type: "bind" as const, source: "/srv/uploads", target: "/uploads", pinned: true }];
  await new DirectoryRecords(fake<DirectoryRecordsOptions>({ records }))
    .add(create(VmSpawnRequestSchema, { name: "uploader", mounts }), { id: nodeId, name: "n1" });
  const manager = fake<ReadDirectoriesOptions["manager"]>({
    findSources: (paths) => Promise.resolve([...paths]),
  });
  await new ReadDirectories(fake<ReadDirectoriesOptions>({ nodeName: "n1", records, manager, log })).note(
    READER,
  );
}

async function addOperations(records: RecordStore): Promise<void> {
  await new UnfinishedPurges(records).begin("gone-*");
  await new NameOwners(records).end("acme-*", AT_MS);
  const alerts = new AlertRecords(records);
  await alerts.setWebhook(create(WebhookSchema, { url: "https://chat.example.com/hook", afterSeconds: 60 }));
  const problem = create(TroubleSchema, { topic: "node", subject: "n4", text: "n4 has left" });
  await alerts.markReported([{ ...problem, state: "firing" }]);
  await alerts.setProblem("status 503");
  const schedules = new ScheduleRecords(records);
  const run = { dueMs: AT_MS, settledMs: AT_MS + 1, problem: "no room", isStarting: false, missed: 2 };
  await schedules.settle(schedules.find("report")!.id, run);
  const request = create(VmSpawnRequestSchema, { name: "shop-base", imageRef: "box:1", env: ["KEY=sample"] });
  const pool = { id: "0123456789ab", name: "shop-base", size: 8, revision: "ba9876543210", createdBy: "ops" };
  await new PoolRecords(records).put({ ...pool, createdAtMs: AT_MS, request });
  // The cluster's own target is a temporary folder.
  const offsite = new OffsiteRecords(records);
  const settings = offsite.settings()!;
  const url = "sftp:backup@store.example.com:/shop";
  await offsite.putProgress({ ...offsite.progress(settings.target), url });
  await offsite.putSettings({ ...settings, target: { ...settings.target, url } });
  await offsite.putRecovery("0123abcd");
}
