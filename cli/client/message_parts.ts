import { type DescMessage, type MessageShape, ScalarType, toBinary } from "@bufbuild/protobuf";
import { reflect } from "@bufbuild/protobuf/reflect";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";

/** Size from which a field's bytes are not copied. */
export const BULK_BYTES = 4 << 10;

/**
 * Encodes a protobuf message in parts, whose concatenation is the message. The value of a large `bytes` field is a
 * part of its own, because `toBinary` would copy it twice. Protobuf allows fields in any order.
 */
export function messageParts<Schema extends DescMessage>(
  schema: Schema,
  message: MessageShape<Schema>,
): Uint8Array[] {
  const rest = reflect(schema, { ...message });
  const parts: Uint8Array[] = [];
  for (const field of schema.fields) {
    if (field.fieldKind !== "scalar" || field.scalar !== ScalarType.BYTES) continue;
    const value = rest.get(field);
    if (value.length < BULK_BYTES) continue;
    parts.push(
      new BinaryWriter().tag(field.number, WireType.LengthDelimited).uint32(value.length).finish(),
      value,
    );
    rest.clear(field);
  }
  return [toBinary(schema, rest.message as MessageShape<Schema>), ...parts];
}
