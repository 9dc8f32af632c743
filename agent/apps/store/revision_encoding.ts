/**
 * The bytes of a revision's record. A revision that fits is a plain `AppRevision`, which every release reads. A
 * larger one is a `CompactRevision`, which has each variable once, however many services share it. In its
 * `outdated` maps, a definition without a name repeats the definition of the preceding workload id.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { clone, create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRevision,
  AppRevisionSchema,
  type ServiceRelease,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CompactRevisionSchema } from "../../../proto/gen/hypercore/v1/compact_revision_pb.ts";
import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";

/** The first byte of a compact revision. No protobuf message begins with it. */
const COMPACT_MARK = 0;

/** Encodes a revision. The result can still be too large for a record. */
export function encodeRevision(revision: AppRevision): Uint8Array {
  const plain = toBinary(AppRevisionSchema, revision);
  return plain.length <= MAX_VALUE_BYTES ? plain : encodeCompact(revision);
}

/** Encodes a revision in the compact form, whatever its size. */
export function encodeCompact(revision: AppRevision): Uint8Array {
  const bare = clone(AppRevisionSchema, { ...revision, services: revision.services.map(withoutRepeats) });
  const positions = new Map<string, number>();
  const positionOf = (variable: string): number => {
    return positions.getOrInsert(variable, positions.size);
  };
  const environments = templatesOf(bare).map(({ env }) => ({ indexes: env.splice(0).map(positionOf) }));
  const compact = create(CompactRevisionSchema, {
    revision: bare,
    variables: [...positions.keys()],
    environments,
  });
  return Buffer.concat([Uint8Array.of(COMPACT_MARK), toBinary(CompactRevisionSchema, compact)]);
}

/** Reverses {@linkcode encodeRevision}. Throws an Error if the bytes are damaged, or lack what the type requires. */
export function decodeRevision(bytes: Uint8Array): AppRevision {
  const revision = isCompact(bytes) ? decodeCompact(bytes) : fromBinary(AppRevisionSchema, bytes);
  const services = revision.services.flatMap((
    { service, outdated },
  ) => [service, ...Object.values(outdated)]);
  if (services.every((service) => service?.template !== undefined)) return revision;
  throw new Error("a service has no template");
}

function decodeCompact(bytes: Uint8Array): AppRevision {
  const { revision, variables, environments } = fromBinary(CompactRevisionSchema, bytes.subarray(1));
  if (revision === undefined) throw new Error("the compact revision is empty");
  for (const [at, template] of templatesOf(revision).entries()) {
    const indexes = environments.at(at)?.indexes;
    if (indexes === undefined || indexes.some((index) => index >= variables.length)) {
      throw new Error("the variables of a service are missing");
    }
    template.env = indexes.map((index) => variables[index]);
  }
  for (const { outdated } of revision.services) {
    const ids = Object.keys(outdated).sort();
    for (const [at, id] of ids.entries()) {
      if (at > 0 && outdated[id].name === "") outdated[id] = outdated[ids[at - 1]];
    }
  }
  return revision;
}

function withoutRepeats(release: ServiceRelease): ServiceRelease {
  const { outdated } = release;
  const entries = Object.keys(outdated).sort().map((id, at, ids) => {
    const isRepeat = at > 0 && equals(ServiceSchema, outdated[id], outdated[ids[at - 1]]);
    return [id, isRepeat ? create(ServiceSchema) : outdated[id]];
  });
  return { ...release, outdated: Object.fromEntries(entries) };
}

function isCompact(bytes: Uint8Array): boolean {
  return bytes[0] === COMPACT_MARK;
}

function templatesOf({ services }: AppRevision): VmSpawnRequest[] {
  return services.flatMap(({ service, outdated }) => [
    service,
    ...Object.keys(outdated).sort().map((id) => outdated[id]),
  ]).flatMap((service) => service?.template ?? []);
}
