/** Decodes the JSON of a request, with errors that say where the mistake is and what belongs there. */

import {
  type DescField,
  type DescMessage,
  fromJson,
  type JsonObject,
  type JsonValue,
  type MessageShape,
  ScalarType,
} from "@bufbuild/protobuf";

/** Maximum number of characters of a client's key that an error repeats. */
const MAX_KEY_LENGTH = 64;

/**
 * Converts parsed JSON to a request. Throws an Error that names the first wrong key by its path. The error
 * repeats no value, because values can be secrets.
 */
export function requestFromJson<Schema extends DescMessage>(
  schema: Schema,
  json: unknown,
): MessageShape<Schema> {
  try {
    return fromJson(schema, json as JsonValue);
  } catch (cause) {
    // Where each key is valid by itself, two keys conflict, and the library's error names them.
    throw new Error(messageProblem(json, { schema, path: "" }) ?? (cause as Error).message, { cause });
  }
}

function messageProblem(
  json: unknown,
  { schema, path }: { schema: DescMessage; path: string },
): string | undefined {
  const subject = path === "" ? "it" : `"${path}"`;
  const keys = schema.fields.map(({ jsonName }) => jsonName).join(", ") || "none";
  if (!isObject(json)) return `${subject} must be an object; its keys are: ${keys}`;
  for (const [key, value] of Object.entries(json)) {
    const field = schema.fields.find(({ name, jsonName }) => key === name || key === jsonName);
    if (field === undefined) {
      return `${subject} has the unknown key "${key.slice(0, MAX_KEY_LENGTH)}"; its keys are: ${keys}`;
    }
    if (!isValid(schema, { [key]: value })) {
      return fieldProblem(value, { field, path: path === "" ? key : `${path}.${key}` });
    }
  }
  return undefined;
}

function fieldProblem(
  json: JsonValue,
  { field, path }: { field: DescField; path: string },
): string | undefined {
  const isValidField = (value: JsonValue) => isValid(field.parent, { [field.name]: value });
  switch (field.fieldKind) {
    case "list": {
      if (!Array.isArray(json)) return `"${path}" must be an array`;
      const index = json.findIndex((item) => !isValidField([item]));
      return valueProblem(json[index], { field, path: `${path}[${index}]` });
    }
    case "map": {
      if (!isObject(json)) return `"${path}" must be an object`;
      const key = Object.keys(json).find((each) => !isValidField({ [each]: json[each] }));
      if (key === undefined) return undefined;
      const shown = key.slice(0, MAX_KEY_LENGTH);
      if (field.mapKey !== ScalarType.STRING && !/^\d{1,9}$/.test(key)) {
        return `the key "${shown}" of "${path}" must be ${SCALARS[field.mapKey]}`;
      }
      return valueProblem(json[key], { field, path: `${path}.${shown}` });
    }
    default:
      return valueProblem(json, { field, path });
  }
}

/** Describes a wrong value of a field, or a wrong item if the field is a list or map. */
function valueProblem(
  json: JsonValue,
  { field, path }: { field: DescField; path: string },
): string | undefined {
  if (field.message !== undefined) return messageProblem(json, { schema: field.message, path });
  const expected = field.enum === undefined
    ? SCALARS[field.scalar!]
    : `one of ${field.enum.values.map(({ name }) => name).join(", ")}`;
  return `"${path}" must be ${expected}`;
}

function isValid(schema: DescMessage, json: JsonObject): boolean {
  try {
    fromJson(schema, json);
    return true;
  } catch {
    return false; // The caller describes the mistake.
  }
}

function isObject(json: unknown): json is JsonObject {
  return typeof json === "object" && json !== null && !Array.isArray(json);
}

const INT32 = "an integer from -2147483648 to 2147483647";
const UINT32 = "an integer from 0 to 4294967295";
const INT64 = "a 64-bit integer";
const UINT64 = "a 64-bit integer that is not negative";

const SCALARS: Readonly<Record<ScalarType, string>> = {
  [ScalarType.STRING]: "a string",
  [ScalarType.BYTES]: "a string in base64",
  [ScalarType.BOOL]: "true or false",
  [ScalarType.DOUBLE]: "a number",
  [ScalarType.FLOAT]: "a number",
  [ScalarType.INT32]: INT32,
  [ScalarType.SINT32]: INT32,
  [ScalarType.SFIXED32]: INT32,
  [ScalarType.UINT32]: UINT32,
  [ScalarType.FIXED32]: UINT32,
  [ScalarType.INT64]: INT64,
  [ScalarType.SINT64]: INT64,
  [ScalarType.SFIXED64]: INT64,
  [ScalarType.UINT64]: UINT64,
  [ScalarType.FIXED64]: UINT64,
};
