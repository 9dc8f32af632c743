import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Returns a spawn request as it arrives from a client of upstream, with strings in the given field numbers. */
export function withFields(
  own: MessageInitShape<typeof VmSpawnRequestSchema>,
  fields: Record<number, string>,
): VmSpawnRequest {
  const request = { ...create(VmSpawnRequestSchema, own), imageRef: "web:4", cores: 1, memory: 256 };
  const writer = new BinaryWriter().raw(toBinary(VmSpawnRequestSchema, request));
  for (const [no, text] of Object.entries(fields)) {
    writer.tag(Number(no), WireType.LengthDelimited).string(text);
  }
  return fromBinary(VmSpawnRequestSchema, writer.finish());
}
