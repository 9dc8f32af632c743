/**
 * Keeps a token with a scope from filling the cluster's records. Of each limited group of records, its scope may use
 * a quarter of what the others have left. Only calls that add records are checked, so failovers, restores and
 * removals always work.
 */

import { fromBinary } from "@bufbuild/protobuf";
import { ImageRecordSchema } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { RequestRecordSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { RegisterValueSchema } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { ownerOfResource } from "../../../runtime/volumes/names.ts";
import { applicationInKey, kindOf, prefixesWhere } from "../../cluster/records/core/kinds.ts";
import { type Amount, type Quota, QUOTAS } from "../../cluster/records/core/quotas.ts";
import { sizeOf, type StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import { MAX_SECRETS } from "../../cluster/secrets/secret_records.ts";
import type { SharedRecords } from "../../rpc/scope.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import { MAX_BUILT_IMAGES } from "../../storage/images/image_records.ts";
import { MAX_APPLICATIONS } from "../core/limits.ts";
import { APP } from "./keys.ts";

/** A failing update can triple the revisions of an application, so a larger share could fill their quota. */
export const SHARE = 1 / 4;

const GROUPS = {
  applications: groupOf("applications", { prefixes: [APP], size: MAX_APPLICATIONS }),
  details: {
    ...groupOf("applications"),
    what: "records about deployed and removed applications",
    remedy: 'have removed applications deleted with "hypercore remove --purge"',
  },
  revisions: groupOf("revisions"),
  contents: groupOf("contents"),
  requests: groupOf("requests"),
  volumes: groupOf("volumes"),
  secrets: groupOf("secrets", { size: MAX_SECRETS }),
  images: {
    ...groupOf("general", { prefixes: ["image/"], size: MAX_BUILT_IMAGES }),
    what: "names of images",
    remedy: 'delete unused ones with "hypercore image remove"',
  },
} satisfies Record<SharedRecords, unknown>;

/** For the kinds that are not named after applications: the name that decides the scope of a record. */
const OWNERS: Readonly<Record<string, (value: Uint8Array, key: string) => string | undefined>> = {
  secret: (_, key) => ownerOfResource(key.split("/")[1]),
  volume: (value) => ownerOfResource(fromBinary(RegisterValueSchema, value).name),
  image: (value) => ownerOfImage(parseReference(fromBinary(ImageRecordSchema, value).name)),
  request(value, key) {
    const request = /\/\d+$/.test(key) ? fromBinary(RequestRecordSchema, value).request : undefined;
    return request && (owningApplication(request) ?? request.name);
  },
};

/** Records that a token wants to add. */
export interface Addition {
  scope: string;
  added: Amount;
}

export class ScopeShares {
  readonly #records: Pick<Records, "list" | "read" | "level">;
  readonly #owners = new WeakMap<StoredRecord, string>();

  constructor(records: Pick<Records, "list" | "read" | "level">) {
    this.#records = records;
  }

  /** Throws the {@linkcode refusal} unless an addition fits into its scope's share. */
  require(group: SharedRecords, addition: Addition & { action: string }): void {
    const { size, bytes } = this.lack(group, addition);
    if (size > 0 || bytes > 0) throw this.refusal(group, addition);
  }

  /** Returns how much of an addition does not fit into its scope's share. */
  lack(group: SharedRecords, { scope, added }: Addition): Amount {
    const { quota, limit } = GROUPS[group];
    // Most clusters are so empty that no record needs to be read.
    const { size, bytes } = this.#records.level(quota).used;
    if (size + added.size <= SHARE * limit.size && bytes + added.bytes <= SHARE * limit.bytes) {
      return { size: 0, bytes: 0 };
    }
    const { used, share } = this.#level(group, scope);
    const lackOf = (unit: keyof Amount) => Math.max(0, added[unit] - Math.max(0, share[unit] - used[unit]));
    return { size: lackOf("size"), bytes: lackOf("bytes") };
  }

  refusal(group: SharedRecords, { scope, added, action }: Addition & { action: string }): RuntimeError {
    const { what, remedy } = GROUPS[group];
    const { used, share } = this.#level(group, scope);
    const amounts = added.size > 0 && used.size + added.size > share.size
      ? `${used.size + added.size}, and its share is ${share.size}`
      : `${formatSize(used.bytes + added.bytes)}, and its share is ${formatSize(share.bytes)}`;
    const reason = `the scope "${scope}" has no room for more ${what}: it would have ${amounts}; ${remedy}`;
    return cannot(action, "exhausted", reason);
  }

  #level(group: SharedRecords, scope: string): { used: Amount; share: Amount } {
    const { limit, prefixes } = GROUPS[group];
    const all = prefixes.flatMap((prefix) => this.#records.list(prefix));
    const [total, used] = [all, all.filter((each) => scopeCovers(scope, this.#ownerOf(each)))].map(amountOf);
    const shareOf = (unit: keyof Amount) =>
      Math.max(0, Math.floor(SHARE * (limit[unit] - total[unit] + used[unit])));
    return { used, share: { size: shareOf("size"), bytes: shareOf("bytes") } };
  }

  #ownerOf(record: StoredRecord): string {
    const { key } = record;
    const decode = OWNERS[kindOf(key)];
    return this.#owners.getOrInsertComputed(
      record,
      () =>
        (decode ? this.#records.read(record, (value) => decode(value, key)) : applicationInKey(key)) ?? "",
    );
  }
}

function groupOf(quota: Quota, { prefixes, size }: { prefixes?: string[]; size?: number } = {}) {
  const { limit } = QUOTAS[quota];
  return {
    ...QUOTAS[quota],
    quota,
    limit: { ...limit, size: size ?? limit.size },
    prefixes: prefixes ?? prefixesWhere((rules) => rules.quota === quota),
  };
}

function amountOf(records: readonly StoredRecord[]): Amount {
  return { size: records.length, bytes: records.reduce((sum, record) => sum + sizeOf(record), 0) };
}
