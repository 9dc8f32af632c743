import { type Any, AnySchema } from "@bufbuild/protobuf/wkt";
import { create, type DescMessage, type MessageShape, toBinary } from "@bufbuild/protobuf";

/** Type URL of an OCI runtime spec in `Container.spec`. */
export const RUNTIME_SPEC_TYPE_URL = "types.containerd.io/opencontainers/runtime-spec/1/Spec";

/** Type URL of an OCI process in `ExecProcessRequest.spec`. */
export const RUNTIME_PROCESS_TYPE_URL = "types.containerd.io/opencontainers/runtime-spec/1/Process";

/** Value for "unlimited" in an OCI spec: 2^64 - 1, which JavaScript rounds to 2^64. */
const UNLIMITED = 2 ** 64;

/** Creates an `Any` whose value is JSON instead of a protobuf message. containerd encodes OCI types this way. */
export function anyJson(typeUrl: string, value: unknown): Any {
  return create(AnySchema, { typeUrl, value: new TextEncoder().encode(specJson(value)) });
}

/**
 * Returns the JSON of an OCI spec or a part of it. Writes the resource limit "unlimited" as exactly 2^64 - 1,
 * which a JavaScript number cannot represent.
 */
export function specJson(value: unknown): string {
  const text = JSON.stringify(value);
  if (!text?.includes(String(UNLIMITED))) return text;
  // `JSON.rawJSON` is missing from TypeScript's type definitions.
  const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };
  const exact = rawJSON("18446744073709551615");
  return JSON.stringify(value, (_key, each) => each === UNLIMITED ? exact : each);
}

/**
 * Creates an `Any` with a protobuf message. The type URL has no `type.googleapis.com/` prefix, because
 * containerd does not accept one.
 */
export function anyMessage<T extends DescMessage>(schema: T, message: MessageShape<T>): Any {
  return create(AnySchema, { typeUrl: schema.typeName, value: toBinary(schema, message) });
}
