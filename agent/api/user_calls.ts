/**
 * The methods of the API that are meant for users' programs. `/openapi.json` lists only these. The other
 * methods serve the command line and the dashboard.
 */

import type { DescMethod, JsonObject } from "@bufbuild/protobuf";
import { callName } from "../rpc/access.ts";

/** The methods for one subject. */
export interface CallGroup {
  description: string;
  /** An example of each method's request, by the method's {@linkcode callName}. */
  examples: Readonly<Record<string, JsonObject>>;
}

const APP: JsonObject = { application: "acme-shop" };
const BOX: JsonObject = { id: "acme-box" };
const LIMITS: JsonObject = { cpus: 2, memoryBytes: "2147483648", replicas: 4 };
const WEB: JsonObject = {
  imageRef: "nginx:1",
  milliCpus: 500,
  memory: 256,
  restart: "unless-stopped",
  ports: { 80: 80, 443: 80 },
  domains: ["shop.acme.example"],
  networks: ["acme-shop_default"],
  secretEnv: { API_KEY: "acme-shop_key" },
  mounts: [{ type: "volume", source: "acme-shop_data", target: "/data" }],
};

/** The users' methods, by the name of their group. */
export const USER_CALLS = {
  "Applications": {
    description: "Services that are deployed, updated and removed together.",
    examples: {
      "AppService/Deploy": { application: { name: "acme-shop", services: [{ name: "web", template: WEB }] } },
      "AppService/List": APP,
      "AppService/Update": { id: "acme-shop/web", imageRef: "nginx:2" },
      "AppService/Scale": { ...APP, replicas: { web: 2 } },
      "AppService/Rollback": APP,
      "AppService/Restart": APP,
      "AppService/Stop": APP,
      "AppService/Start": APP,
      "AppService/AwaitCopies": APP,
      "AppService/Remove": { ...APP, removeVolumes: true },
    },
  },
  "Workloads": {
    description: "Single containers and microVMs, and the replicas of services.",
    examples: {
      "ClusterService/Spawn": {
        name: "acme-box",
        imageRef: "nginx:1",
        cores: 1,
        memory: 256,
        ttlSeconds: 60,
      },
      "ClusterService/List": {},
      "ClusterService/Stop": BOX,
      "WorkloadService/Inspect": BOX,
      "WorkloadService/ExecSync": { ...BOX, args: ["ls", "/"] },
      "WorkloadService/Extend": { ...BOX, ttlSeconds: 600 },
    },
  },
  "Sandboxes": {
    description: "Pools, and the machines for untrusted code that clients claim from them.",
    examples: {
      "PoolService/Create": { size: 8, request: { name: "acme-base", imageRef: "python:3", memory: 512 } },
    },
  },
  "Logs": {
    description: "Logs and events.",
    examples: {
      "LogService/Read": { names: ["acme-shop"], tail: 100, follow: true },
      "WorkloadService/WatchEvents": {},
      "ClusterAdminService/WatchCluster": {},
      "HistoryService/ListEvents": { names: ["acme-shop"], limit: 100 },
    },
  },
  "Data": {
    description: "Secrets, volumes, backups, certificates and images.",
    examples: {
      "SecretService/Set": { name: "acme-shop_key", value: "c2VzYW1l" },
      "SecretService/List": {},
      "SecretService/Remove": { name: "acme-shop_key" },
      "VolumeService/List": { name: "acme-shop_data", sizes: true },
      "VolumeService/Export": { name: "acme-shop_data" },
      "VolumeService/Remove": { name: "acme-shop_data" },
      "AppService/Backup": APP,
      "AppService/ListBackups": APP,
      "AppService/Restore": APP,
      "CertificateService/List": {},
      "ImageService/ListImages": {},
      "ImageService/RemoveImage": { imageRef: "acme-shop-web" },
    },
  },
  "Tenants": {
    description: "API tokens. A tenant is the scope of a token.",
    examples: {
      "TokenService/Create": {
        name: "acme",
        role: "operate",
        scope: "acme-*",
        domains: ["*.acme.example"],
        images: ["nginx"],
        managesData: true,
        limits: LIMITS,
      },
      "TokenService/Update": { name: "acme", limits: { cpus: 4 }, images: { values: ["nginx", "redis"] } },
      "TokenService/Show": {},
      "TokenService/List": {},
      "TokenService/Remove": { name: "acme" },
      "PurgeService/PurgeScope": { scope: "acme-*", dryRun: true },
    },
  },
  "Usage": {
    description: "What applications have used, and the signed records of it.",
    examples: {
      "UsageService/Get": { name: "acme-shop" },
      "UsageService/Export": { name: "acme-shop" },
      "StatsService/Read": {},
      "ProofService/Verify": { id: "acme-shop" },
      "ProofService/Export": { id: "acme-shop" },
    },
  },
  "Cluster": {
    description: "The state of the nodes and of the API.",
    examples: { "LossService/Check": APP, "ClusterAdminService/Members": {} },
  },
} satisfies Record<string, CallGroup>;

/** Name of a group of calls. */
export type GroupName = keyof typeof USER_CALLS;

/** Reports whether a method is meant for users. */
export function isUserCall(method: DescMethod): boolean {
  return Object.values(USER_CALLS).some(({ examples }) => callName(method) in examples);
}
