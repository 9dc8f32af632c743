import { type DescMessage, type MessageShape, ScalarType, toBinary } from "@bufbuild/protobuf";
import { reflect } from "@bufbuild/protobuf/reflect";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";

/** Size from which a field's bytes are not copied. */
export const BULK_BYTES = 4 << 10;

/** Encodes a protobuf message in parts, whose concatenation is the message. */
export function messageParts<Schema extends DescMessage>(
  schema: Schema,
  message: MessageShape<Schema>,
): Uint8Array[] {
  const { rest, bulk } = takeBulk(schema, message);
  return [toBinary(schema, rest), ...bulk];
}

/**
 * Returns a message without its large `bytes` fields, which `toBinary` would copy twice, and the encoding of those
 * fields in parts. They can follow the encoded rest, because protobuf allows fields in any order.
 */
export function takeBulk<Schema extends DescMessage>(
  schema: Schema,
  message: MessageShape<Schema>,
): { rest: MessageShape<Schema>; bulk: Uint8Array[] } {
  const rest = reflect(schema, { ...message });
  const bulk: Uint8Array[] = [];
  for (const field of schema.fields) {
    if (field.fieldKind !== "scalar" || field.scalar !== ScalarType.BYTES) continue;
    const value = rest.get(field);
    if (value.length < BULK_BYTES) continue;
    bulk.push(
      new BinaryWriter().tag(field.number, WireType.LengthDelimited).uint32(value.length).finish(),
      value,
    );
    rest.clear(field);
  }
  return { rest: bulk.length === 0 ? message : rest.message as MessageShape<Schema>, bulk };
}
