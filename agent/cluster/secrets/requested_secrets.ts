import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type RecordVersion, RecordVersionSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { secretKey, secretNameOf } from "../../spec/secrets.ts";
import type { Records } from "../records/records.ts";
import { registryKey } from "./registry_logins.ts";

/** Returns the names of the secrets that a spawn request uses, without duplicates. */
export function requestedSecrets(
  { files, secretEnv }: Pick<VmSpawnRequest, "files" | "secretEnv">,
): string[] {
  const fromFiles = files.flatMap(({ record }) => secretNameOf(record) ?? []);
  return [...new Set([...fromFiles, ...Object.values(secretEnv)])];
}

/**
 * Returns the versions of the records that a node needs to start a workload: secrets, file contents, and the credentials of the
 * image's registry. The node fetches missing records before the start.
 */
export function requiredRecords(
  { files, secretEnv, imageRef }: Pick<VmSpawnRequest, "files" | "secretEnv" | "imageRef">,
  records: Pick<Records, "get">,
): RecordVersion[] {
  const keys = new Set([
    ...files.map(({ record }) => record),
    ...Object.values(secretEnv).map(secretKey),
    registryKey(parseReference(imageRef).registry),
  ]);
  return [...keys].flatMap((key) => {
    const version = records.get(key)?.version;
    if (version === undefined) return [];
    return create(RecordVersionSchema, { key, counter: BigInt(version.counter), writer: version.writer });
  });
}
