/** Records of ordinary size for nodes, volumes, certificates and the rest, encoded with the product's schemas. */

import { randomBytes } from "node:crypto";
import { create, type DescMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { encodeTunnelEndpoint } from "../../../agent/network/tunnel/ends.ts";
import { MAX_BACKUP_STORES } from "../../../agent/spec/backup_plan.ts";
import { MAX_COPIES } from "../../../agent/spec/mounts.ts";
import { imageKeyOf } from "../../../agent/storage/images/image_records.ts";
import { MAX_VOTERS } from "../../../agent/storage/volumes/core/voter_choice.ts";
import { BackupKeySchema, BackupPlaceSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { DomainCertificateRecordSchema } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { ImageRecordSchema } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import {
  DenialRecordSchema,
  JoinTokenRecordSchema,
  JoinTokenUseRecordSchema,
  MemberRecordSchema,
  SubnetRecordSchema,
} from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { RequestRecordSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { RegisterValueSchema } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import {
  ScheduleRecordSchema,
  ScheduleRunRecordSchema,
} from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { RegistryCredentialsSchema } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";

/** Size of a certificate chain in PEM: a leaf and two intermediates. */
const CHAIN_BYTES = 5_000;
/** Average size of a secret: most are passwords, and one in eight is an RSA key in PEM. */
const SECRET_BYTES = 512;
const NOW_MS = Date.UTC(2030, 0, 1);

/** A record to write; a tombstone if it has no value. */
export interface Sample {
  key: string;
  value?: Uint8Array;
  isSecret?: boolean;
}

/** Returns a number as `length` hexadecimal digits. */
export function hex(number: number, length: number): string {
  return number.toString(16).padStart(length, "0");
}

export function nodeIdOf(number: number): string {
  return `00000000-0000-8000-8000-${hex(number, 12)}`;
}

export function nodeNameOf(number: number): string {
  return `worker-${number}.fra1.example.com`;
}

function plain<T extends DescMessage>(key: string, schema: T, fields: MessageInitShape<T>): Sample {
  return { key, value: toBinary(schema, create(schema, fields)) };
}

function sealed<T extends DescMessage>(key: string, schema: T, fields: MessageInitShape<T>): Sample {
  return { ...plain(key, schema, fields), isSecret: true };
}

/** Returns the settings of a service with a dozen variables and a health check. */
export function templateOf(application: string, service: string) {
  return {
    imageRef: `registry.example.com/${application}/${service}:1.4.2`,
    memory: 256,
    env: Array.from({ length: 12 }, (_, i) => `SETTING_NUMBER_${i}=value-of-${application}`),
    networks: [`${application}_default`],
    health: { test: ["CMD-SHELL", "wget -qO- http://127.0.0.1:8080/health"], intervalMs: 10_000 },
  };
}

/** For each thing of which a cluster has many, the records of the one with a number. */
export const SAMPLES = {
  node(n: number): Sample[] {
    const id = nodeIdOf(n), joinToken = hex(Math.floor(n / 1_000), 16);
    const end = { host: "203.0.113.200", port: 51_820, publicKey: new Uint8Array(32).toBase64() };
    return [
      plain(`member/${id}`, MemberRecordSchema, {
        name: nodeNameOf(n),
        joinToken,
        tokenCreator: nodeIdOf(0),
      }),
      plain(`subnet/${id}`, SubnetRecordSchema, {
        cidr: "10.100.200.0/24",
        sinceMs: BigInt(NOW_MS),
        virtualNetwork: "10.127.0.0/16",
      }),
      { key: `left/${id}`, value: Uint8Array.of(1) },
      { key: `proxy/${id}`, value: new Uint8Array(400) },
      { key: `tunnel/${id}`, value: encodeTunnelEndpoint({ kind: "wireguard", ...end }) },
      plain(`join-token/${joinToken}/${n % 1_000}`, JoinTokenUseRecordSchema, { nodeId: id }),
    ];
  },
  revokedNode(n: number): Sample[] {
    const id = nodeIdOf(n).replace("0", "f");
    const tombstones = ["member", "subnet", "tunnel"].map((kind) => ({ key: `${kind}/${id}` }));
    return [plain(`denied/${id}`, DenialRecordSchema, { name: nodeNameOf(n) }), ...tombstones];
  },
  joinToken: (n: number): Sample[] => [
    sealed(`join-token/${hex(n, 16)}`, JoinTokenRecordSchema, {
      key: new Uint8Array(32),
      expiresAtMs: BigInt(NOW_MS),
      uses: 1_000,
    }),
  ],
  secret: (n: number): Sample[] => [
    { key: `secret/password-of-database-${n}`, value: new Uint8Array(SECRET_BYTES), isSecret: true },
  ],
  certificate(n: number): Sample[] {
    const name = `shop-${n}.customers.example.com`;
    const fields = { chain: "x".repeat(CHAIN_BYTES), key: new Uint8Array(138) };
    const tombstones = ["order", "request"].map((kind) => ({ key: `certificate-${kind}/${name}` }));
    return [sealed(`domain-certificate/${name}`, DomainCertificateRecordSchema, fields), ...tombstones];
  },
  schedule: (n: number): Sample[] => [
    sealed(`schedule/${hex(n, 12)}`, ScheduleRecordSchema, {
      cron: "0 3 * * *",
      timeZone: "Europe/Berlin",
      createdAtMs: BigInt(NOW_MS),
      request: templateOf("nightly", "job"),
    }),
    plain(`schedule-run/${hex(n, 12)}`, ScheduleRunRecordSchema, {
      dueMs: BigInt(NOW_MS),
      settledMs: BigInt(NOW_MS),
    }),
  ],
  apiToken: (n: number): Sample[] => [
    plain(`api-token/pipeline-${n}`, TokenRecordSchema, {
      token: {
        name: `pipeline-${n}`,
        role: "operate",
        scope: `shop-${n}`,
        domains: [`shop-${n}.example.com`],
      },
      secretHash: new Uint8Array(32),
    }),
  ],
  registry: (n: number): Sample[] => [
    sealed(`registry/registry-${n}.example.com`, RegistryCredentialsSchema, {
      registry: `registry-${n}.example.com`,
      username: "pipeline",
      password: "x".repeat(2_500),
    }),
  ],
  image(n: number): Sample[] {
    const name = `docker.io/library/shop-web:${hex(n, 40)}`;
    const fields = { name, digest: `sha256:${hex(n, 64)}`, nodeId: nodeIdOf(n), nodeName: nodeNameOf(n) };
    return [plain(imageKeyOf(name), ImageRecordSchema, fields)];
  },
  /** A mirrored volume with backups. */
  volume(n: number): Sample[] {
    const id = hex(n, 16);
    const nodes = (length: number) =>
      Array.from({ length }, (_, i) => ({ id, nodeId: nodeIdOf(n + i), nodeName: nodeNameOf(n + i) }));
    return [
      plain(`volume/${id}`, RegisterValueSchema, {
        id,
        name: `shop-${n}_database`,
        createdAtMs: NOW_MS,
        founder: id,
        voters: nodes(MAX_VOTERS),
        holder: nodeIdOf(n),
        holderName: nodeNameOf(n),
        copyId: id,
        mirroring: { sizeBytes: 2 ** 34, copies: nodes(MAX_COPIES) },
      }),
      sealed(`backup-key/${id}`, BackupKeySchema, { password: randomBytes(32).toString("hex") }),
      ...nodes(MAX_BACKUP_STORES).map(({ nodeId, nodeName }) =>
        plain(`backup/${id}@${nodeId}`, BackupPlaceSchema, { nodeName })
      ),
    ];
  },
  /** The request of a workload that can fail over. Ten of them share a node. */
  request(n: number): Sample[] {
    const node = Math.floor(n / 10);
    return [sealed(`request/${nodeIdOf(node)}/${n % 10}`, RequestRecordSchema, {
      id: hex(n, 12),
      request: { ...templateOf(`shop-${n}`, "db"), imageDigest: `sha256:${hex(n, 64)}` },
      createdAtMs: BigInt(NOW_MS),
      nodeName: nodeNameOf(node),
    })];
  },
};
