/** The limits of the cluster, of a token and of a node. */

import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { MAX_AUDIT_BYTES } from "../../agent/api/audit/audit_log.ts";
import * as calls from "../../agent/api/call_limits.ts";
import { MAX_GRANTS } from "../../agent/api/scope.ts";
import { MAX_JOIN_TOKENS } from "../../agent/cluster/members/enrolled_nodes.ts";
import { MAX_ENROLLED } from "../../agent/cluster/members/enrollers.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { type Quota, QUOTAS } from "../../agent/cluster/records/core/quotas.ts";
import { MAX_SCOPE_SECRET_BYTES, MAX_SCOPE_SECRETS } from "../../agent/cluster/secrets/mod.ts";
import { MAX_REGISTRIES } from "../../agent/cluster/secrets/registry_logins.ts";
import { MAX_SECRET_BYTES, MAX_SECRETS } from "../../agent/cluster/secrets/secret_records.ts";
import { MAX_SCOPES } from "../../agent/cluster/secrets/scope_records.ts";
import { MAX_API_TOKENS } from "../../agent/cluster/secrets/token_records.ts";
import { MAX_SECURED_DOMAINS } from "../../agent/network/certificates/domain_routes.ts";
import { MAX_EVENT_FILE_BYTES, MAX_INCIDENTS } from "../../agent/operations/history/core/limits.ts";
import { MAX_SERVICES as MAX_COUNTED_SERVICES } from "../../agent/proxy/telemetry/service_requests.ts";
import { MAX_APPLICATIONS, MAX_REVISIONS, MAX_SERVICES } from "../../agent/apps/core/limits.ts";
import { MAX_SCHEDULES } from "../../agent/scheduling/cron/schedule_records.ts";
import { MAX_POOLS } from "../../agent/scheduling/pools/pool_service.ts";
import { MAX_OUTPUT_BYTES } from "../../agent/calls/exec_sync.ts";
import { MAX_HOST_PORTS, MAX_POOL_SIZE, MAX_PORTS, MAX_WORKLOADS } from "../../agent/spec/limits.ts";
import { MAX_BUILT_IMAGES, MAX_LOADED_IMAGES } from "../../agent/storage/images/image_records.ts";
import { MAX_SCOPE_IMAGES } from "../../agent/storage/images/scoped_images.ts";
import { MAX_ROTATIONS } from "../../agent/trust/beacon/identity.ts";
import { MAX_STOPPED_LOG_BYTES } from "../../agent/trust/proof/log.ts";
import { MAX_NAMES_PER_DAY } from "../../agent/trust/usage/ledger.ts";
import { MAX_USAGE_BYTES } from "../../agent/trust/usage/store.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_FILE_BYTES } from "../../runtime/contract/file_access.ts";
import {
  MAX_HEADER_BYTES,
  MAX_PIPELINED,
  MAX_SOCKET_CONNECTIONS,
} from "../../runtime/volumes/docker_sockets.ts";
import { MAX_DETACHED_EXECS, MAX_EXECS } from "../../runtime/io/execs.ts";
import { MAX_KEPT_DISKS } from "../../runtime/container/kept_disks.ts";
import { MAX_ENDED_LOG_BYTES, MAX_ENDED_LOGS } from "../../runtime/io/log_retention.ts";
import type { TestNode } from "../cluster/nodes.ts";
import { type Call, deployments, type Input, type Limit, service, times } from "./limit.ts";
import { call } from "./node.ts";

const CREATE_TOKEN = "hypercore.v1.TokenService/Create";
/** Number of records that are written at a time. */
const BATCH = 512;
/** Size of the records that fill a quota. */
const FILLER_BYTES = 100_000;

function setSecret(name: string, bytes: number): Call {
  return {
    method: "hypercore.v1.SecretService/Set",
    body: { name, value: new Uint8Array(bytes).toBase64() },
  };
}

function createPool(size: number): Call {
  const request = { name: "more", imageRef: `box@sha256:${"0".repeat(64)}`, runtime: { name: "runc" } };
  return { method: "hypercore.v1.PoolService/Create", body: { size, request } };
}

/** Stores `count` empty records, or secrets of `bytes`. That is much quicker than as many calls. */
async function store(
  { running: { records } }: TestNode,
  { prefix, count, bytes }: { prefix: string; count: number; bytes?: number },
): Promise<void> {
  for (let first = records.list(prefix).length; first < count; first += BATCH) {
    const put = (at: number) =>
      records.put((`${prefix}f${first + at}`) as RecordKey, new Uint8Array(bytes ?? 0), {
        isSecret: bytes !== undefined,
      });
    await Promise.all(times(Math.min(BATCH, count - first), put));
  }
}

/** Returns a `fill` that repeats a call. */
function repeated(input: Call): Limit["fill"] {
  return async (node, count) => {
    for (let made = 0; made < count; made++) await call(node, input);
    return input;
  };
}

/** Returns a quota of the record store as a limit. `input` adds twice {@linkcode FILLER_BYTES} to the records below `prefix`. */
function quota(
  what: string,
  { name, prefix, input }: { name: Quota; prefix: string; input: () => Input },
): Limit {
  const value = QUOTAS[name].limit.bytes;
  const fill = async (node: TestNode, size: number): Promise<Input> => {
    await store(node, { prefix, count: Math.floor(size / FILLER_BYTES) - 1, bytes: FILLER_BYTES });
    return input();
  };
  return { what, value, unit: "bytes", fill, error: new RegExp(`the limit is ${value / 2 ** 20}.0 MiB`) };
}

/** Fills a new scope with secrets, and returns the call with which its token adds another. */
async function fillScope(
  node: TestNode,
  { scope, ...secrets }: { scope: string; count: number; bytes: number },
) {
  const { token } = await call(node, {
    method: CREATE_TOKEN,
    body: { name: scope, role: "operate", scope: `${scope}-*`, managesData: true },
  });
  await store(node, { prefix: `secret/${scope}-`, ...secrets });
  return { ...setSecret(`${scope}-more`, 1), token: String(token) } satisfies Input;
}

export const TOKEN_LIMITS: Limit[] = [
  {
    what: "patterns of a scope, and its domains, ports, images and private ranges, each",
    value: MAX_GRANTS,
    inputs: (size) => [{
      method: CREATE_TOKEN,
      body: {
        name: "ann",
        role: "operate",
        scope: "ann",
        domains: times(size, (at) => `d${at}.example.org`),
      },
    }],
  },
  {
    what: "secrets of a scope",
    value: MAX_SCOPE_SECRETS,
    fill: (node, count) => fillScope(node, { scope: "many", count, bytes: 1 }),
  },
  {
    what: "size of a scope's secrets",
    value: MAX_SCOPE_SECRET_BYTES,
    unit: "bytes",
    fill: (node, size) => fillScope(node, { scope: "large", count: 4, bytes: size / 4 }),
  },
  { what: "built images of a scope", value: MAX_SCOPE_IMAGES },
  { what: "open calls on a node", value: calls.MAX_OPEN_CALLS },
  { what: "calls on a node in a burst", value: calls.MAX_CALL_BURST },
  { what: "calls on a node per second, after a burst", value: calls.MAX_CALL_RATE },
  { what: "entries in a node's audit log, in a burst", value: calls.MAX_RECORDED_BURST },
  { what: "such entries that commands and file transfers cannot use", value: calls.RESERVED_FOR_CHANGES },
  { what: "such entries per second, after a burst", value: calls.MAX_RECORDED_RATE },
];

export const CLUSTER_LIMITS: Limit[] = [
  { what: "nodes", value: MAX_ENROLLED },
  {
    what: "size of a secret",
    value: MAX_SECRET_BYTES,
    unit: "bytes",
    inputs: (size) => [setSecret("key", size)],
    error: /4194304/,
  },
  {
    what: "secrets",
    value: MAX_SECRETS,
    fill: (node, count) =>
      store(node, { prefix: "secret/", count, bytes: 1 }).then(() => setSecret("more", 1)),
  },
  quota("size of all secrets", {
    name: "secrets",
    prefix: "secret/",
    input: () => setSecret("more", 2 * FILLER_BYTES),
  }),
  {
    what: "API tokens, with the expired ones",
    value: MAX_API_TOKENS,
    async fill(node, count) {
      await store(node, { prefix: "api-token/", count });
      return { method: CREATE_TOKEN, body: { name: "more", role: "read" } };
    },
  },
  { what: "scopes, with those whose tokens are gone", value: MAX_SCOPES },
  {
    what: "join tokens",
    value: MAX_JOIN_TOKENS,
    fill: repeated({
      method: "hypercore.v1.ClusterAdminService/CreateJoinToken",
      body: { uses: 1, ttlMs: "3600000" },
    }),
  },
  {
    what: "schedules",
    value: MAX_SCHEDULES,
    fill: repeated({
      method: "hypercore.v1.ScheduleService/Create",
      body: { cron: "0 0 29 2 *", request: { imageRef: "job:1" } },
    }),
  },
  {
    what: "pools",
    value: MAX_POOLS,
    async fill({ running }, count) {
      // No node is eligible for these pools, so no member starts.
      const request = create(VmSpawnRequestSchema, { imageRef: "box:1", node: "none" });
      const pool = { id: "", size: 1, revision: "1", createdAtMs: 0, createdBy: "", request };
      await Promise.all(times(count, (at) => running.pools.records.put({ ...pool, name: `p${at}` })));
      return createPool(1);
    },
  },
  {
    what: "ready members of a pool on each node",
    value: MAX_POOL_SIZE,
    inputs: (size) => [createPool(size)],
  },
  {
    what: "registry logins",
    value: MAX_REGISTRIES,
    async fill(node, count) {
      await store(node, { prefix: "registry/", count, bytes: 0 });
      const body = { registry: "registry.example", username: "ann", password: "secret" };
      return { method: "hypercore.v1.SecretService/Login", body };
    },
  },
  {
    what: "applications",
    value: MAX_APPLICATIONS,
    async fill(node, count) {
      await store(node, { prefix: "app/", count });
      return deployments({ services: [service("web")] })[0];
    },
  },
  { what: "revisions of an application", value: MAX_REVISIONS },
  {
    what: "size of all revisions",
    value: QUOTAS.revisions.limit.bytes,
    unit: "bytes",
    async fill(node, size) {
      const env = (at: number) => times(2, (each) => `V${at}${each}=`.padEnd(120_000, "x"));
      const services = times(2, (at) => ({ ...service(`s${at}`, { env: env(at) }), isDisabled: true }));
      for (let at = 1; at * 480_000 < size; at++) {
        await call(node, deployments({ name: `a${at}`, services })[1]);
      }
      return deployments({ services })[0];
    },
    error: /the limit is 64.0 MiB/,
  },
  quota("size of all applications' configs and copied paths", {
    name: "contents",
    prefix: "content/other/",
    input() {
      const data = new Uint8Array(2 * FILLER_BYTES);
      const digest = createHash("sha256").update(data).digest("hex").slice(0, 32);
      const files = [{ record: `content/shop/${digest}`, target: "/config" }];
      return deployments({
        services: [service("web", { files })],
        contents: [{ digest, data: data.toBase64() }],
      })[0];
    },
  }),
  { what: "names of built images", value: MAX_BUILT_IMAGES },
  { what: "names of other images that were pushed or loaded", value: MAX_LOADED_IMAGES },
  { what: "domains with a certificate", value: MAX_SECURED_DOMAINS },
];

export const NODE_LIMITS: Limit[] = [
  { what: "workloads", value: MAX_WORKLOADS },
  {
    what: "host ports",
    value: MAX_HOST_PORTS,
    isCostly: true,
    // An application can have only eight times as many.
    inputs() {
      const portsOf = (at: number) =>
        Object.fromEntries(times(MAX_PORTS, (each) => [10_000 + at * MAX_PORTS + each, 80]));
      return deployments({
        services: times(MAX_SERVICES, (at) => service(`s${at}`, { ports: portsOf(at) })),
      });
    },
  },
  { what: "a file of `GET` and `PUT /files`", value: MAX_FILE_BYTES, unit: "bytes" },
  { what: "output of a command that the API waits for", value: MAX_OUTPUT_BYTES, unit: "bytes" },
  { what: "connections of a container to Docker's socket", value: MAX_SOCKET_CONNECTIONS },
  { what: "unanswered requests on such a connection", value: MAX_PIPELINED },
  { what: "URL and headers of such a request", value: MAX_HEADER_BYTES, unit: "bytes" },
  { what: "commands that `exec` runs at a time", value: MAX_EXECS },
  { what: "detached commands in one container", value: MAX_DETACHED_EXECS },
  { what: "services with metrics of their requests", value: MAX_COUNTED_SERVICES },
  { what: "rotations of its identity", value: MAX_ROTATIONS },
  { what: "logs of removed containers", value: MAX_ENDED_LOGS },
  { what: "size of these logs", value: MAX_ENDED_LOG_BYTES, unit: "bytes" },
  { what: "kept files of replaced containers", value: MAX_KEPT_DISKS },
  { what: "proofs of workloads that it no longer runs", value: MAX_STOPPED_LOG_BYTES, unit: "bytes" },
  { what: "audit log", value: MAX_AUDIT_BYTES, unit: "bytes" },
  { what: "events", value: MAX_EVENT_FILE_BYTES, unit: "bytes" },
  { what: "incidents", value: MAX_INCIDENTS },
  { what: "records of usage", value: MAX_USAGE_BYTES, unit: "bytes" },
  { what: "names in one day's usage", value: MAX_NAMES_PER_DAY },
];
