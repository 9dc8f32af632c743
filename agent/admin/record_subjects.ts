import { fromBinary } from "@bufbuild/protobuf";
import { ImageRecordSchema } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { OffsiteSettingsSchema } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { RequestRecordSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { ScheduleRecordSchema } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { RegistryCredentialsSchema } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { TokenRecordSchema } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { imageKeyOf } from "../images/image_records.ts";
import type { StoredRecord } from "../records/core/record.ts";
import type { Records } from "../records/records.ts";

/** A record as operators see it after a revocation. */
export interface RecordSubject {
  /** The key, or for an image its name. All records of an application have the subject `app/NAME`. */
  subject: string;
  /** What the record does. Never has a secret. */
  detail: string;
  /** How to replace its secret; absent if it has none, or one that is useless outside the cluster. */
  remedy?: string;
}

type Describe = (record: { key: string; name: string; value: Uint8Array }) => Partial<RecordSubject>;

const application: Describe = ({ name }) => ({
  subject: `app/${name.split("/")[0]}`,
  remedy: "change its secrets and variables, and deploy it",
});

/** By the first part of the key, or by the whole key. */
const KINDS: Readonly<Record<string, Describe>> = {
  "app": application,
  "app-revision": application,
  "content": application,
  // Stored as a hash, but the clients of a node send it their tokens.
  "api-token": ({ name, value }) => {
    const { role, scope, createdBy } = fromBinary(TokenRecordSchema, value).token!;
    const detail = `role ${role}${scope && `, scope ${scope}`}, created by ${createdBy}`;
    return { detail, remedy: `hypercore token remove ${name}, and token create` };
  },
  "image": ({ key, value }) => {
    const { name, digest } = fromBinary(ImageRecordSchema, value);
    // The key decides which name it applies to.
    return imageKeyOf(name) === key ? { subject: `image/${name}`, detail: digest } : { detail: DAMAGED };
  },
  "schedule": ({ name: id, value }) => {
    const { cron, request } = fromBinary(ScheduleRecordSchema, value);
    const { name, imageRef, env } = request!;
    const remedy = env.length > 0 ? `hypercore stop ${id}, and spawn it with new variables` : undefined;
    return { detail: `${name && `${name}: `}${imageRef} at "${cron}"`, remedy };
  },
  "request": ({ value }) => {
    const { name, imageRef } = fromBinary(RequestRecordSchema, value).request!;
    return { detail: `workload ${name && `${name}: `}${imageRef}` };
  },
  "secret": ({ name }) => ({ remedy: `hypercore secret set ${name}` }),
  "registry": ({ value }) => {
    const { registry, username } = fromBinary(RegistryCredentialsSchema, value);
    return {
      detail: `user ${username}`,
      remedy: `change the password there, and hypercore login ${registry}`,
    };
  },
  "certificate/api-key": () => ({ remedy: "hypercore token replace-key" }),
  "acme-account": () => ({ remedy: "hypercore certificates replace-key" }),
  "domain-certificate": ({ name }) => ({
    remedy: `hypercore certificates renew '${name.replace("+", "*")}'`,
  }),
  "offsite/settings": ({ value }) => ({
    detail: fromBinary(OffsiteSettingsSchema, value).target!.url,
    remedy: "hypercore offsite remove, and offsite set with new credentials and an empty target",
  }),
};

const DAMAGED = "cannot be read";

/** Describes a record that has a value. A hostile node may have written anything, so this never throws. */
export function subjectOf(record: StoredRecord, records: Pick<Records, "open">): RecordSubject {
  const { key } = record;
  const kind = key.slice(0, key.indexOf("/"));
  const describe = KINDS[key] ?? (Object.hasOwn(KINDS, kind) ? KINDS[kind] : undefined);
  try {
    const described = describe?.({ key, name: key.slice(kind.length + 1), value: records.open(record) });
    return { subject: key, detail: "", ...described };
  } catch {
    return { subject: key, detail: DAMAGED };
  }
}
