/**
 * Counts the objects and values of a request before it is decoded. An empty message takes two bytes to send and
 * kilobytes to store, so the limit on a request's bytes does not limit its memory.
 *
 * @module
 */
import { type DescMessage, type DescMethod, ScalarType } from "@bufbuild/protobuf";
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  envelopeDecompress,
  readAllBytes,
  transformSplitEnvelope,
  type UniversalServerRequest,
} from "@connectrpc/connect/protocol";
import { compressionGzip } from "@connectrpc/connect-node";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { MAX_JSON_DEPTH } from "../../runtime/lib/json.ts";
import { envelopePrefix } from "../rpc/envelope_prefix.ts";
import { MAX_MESSAGE_BYTES, MAX_REQUEST_OBJECTS, MAX_REQUEST_VALUES } from "./call_limits.ts";
import { WHOLE_MESSAGE } from "../../runtime/lib/error_tags.ts";

const [QUOTE, BACKSLASH, COMMA, BRACE, BRACKET] = new TextEncoder().encode('"\\,{[');

/**
 * Returns a request whose body yields each message only after counting it. The body throws `resource_exhausted`
 * beyond a limit, which the handler reports in the client's protocol. A body that is parsed already is not counted.
 */
export function withCountedBody(
  request: UniversalServerRequest,
  { input }: DescMethod,
): UniversalServerRequest {
  const { body, header } = request;
  if (typeof body !== "object" || body === null || !(Symbol.asyncIterator in body)) return request;
  const [type] = (header.get("content-type") ?? "").toLowerCase().split(";");
  const count = (data: Uint8Array) => /json\s*$/.test(type) ? countJson(data) : countBinary(input, data);

  async function* unary(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const data = await readAllBytes(source, MAX_MESSAGE_BYTES, header.get("content-length"));
    const isCompressed = header.get("content-encoding") === compressionGzip.name;
    count(isCompressed ? await compressionGzip.decompress(data, MAX_MESSAGE_BYTES) : data);
    yield data;
  }
  async function* enveloped(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const envelope of transformSplitEnvelope(MAX_MESSAGE_BYTES)(source)) {
      count((await envelopeDecompress(envelope, compressionGzip, MAX_MESSAGE_BYTES)).data);
      yield envelopePrefix(envelope.flags, envelope.data.length);
      yield envelope.data;
    }
  }
  return { ...request, body: /^application\/(connect|grpc)/.test(type) ? enveloped(body) : unary(body) };
}

/** Throws `resource_exhausted` if a JSON text has too many objects or values. It need not be valid. */
export function countJson(data: Uint8Array): void {
  const tally = new Tally();
  let isInString = false;
  for (let at = 0; at < data.length; at++) {
    const byte = data[at];
    if (byte === QUOTE) isInString = !isInString;
    else if (isInString) at += byte === BACKSLASH ? 1 : 0;
    else if (byte === BRACE) tally.addObject();
    else if (byte === COMMA || byte === BRACKET) tally.addValue();
  }
}

/** Throws `resource_exhausted` if a protobuf message has too many objects or values, and `invalid_argument` if it is malformed. */
export function countBinary(schema: DescMessage, data: Uint8Array): void {
  try {
    countMessage(data, { tally: new Tally(), depth: 0, fields: fieldsOf(schema) });
  } catch (cause) {
    if (cause instanceof ConnectError) throw cause;
    const message = `Cannot read the request body: ${reasonOf(cause)}`;
    throw new ConnectError(message, Code.InvalidArgument, WHOLE_MESSAGE, [], cause);
  }
}

/** How a field is encoded. A list of numbers can also be packed into one length-delimited value. */
interface FieldShape {
  wireType: WireType;
  isList?: boolean;
  /** Whether the decoder creates an object for each value of the field. */
  isObject?: boolean;
  fields?: Fields;
}

/** Returns the shape of a message's field by its number; undefined for an unknown field. */
type Fields = (number: number) => FieldShape | undefined;

function countMessage(
  data: Uint8Array,
  { tally, depth, fields }: { tally: Tally; depth: number; fields: Fields },
): void {
  if (depth > MAX_JSON_DEPTH) throw new Error(`it is nested deeper than ${MAX_JSON_DEPTH}`);
  const reader = new BinaryReader(data);
  while (reader.pos < reader.len) {
    const [number, wireType] = reader.tag();
    const field = fields(number) ?? { wireType };
    tally.addValue();
    if (field.isObject) tally.addObject();
    if (field.wireType !== wireType) {
      // A field must be read as the decoder will read it, or the two would count different messages.
      if (!field.isList || wireType !== WireType.LengthDelimited) {
        throw new Error(`field ${number} has the wrong wire type`);
      }
      for (const packed = new BinaryReader(reader.bytes()); packed.pos < packed.len;) {
        packed.skip(field.wireType);
        tally.addValue();
      }
    } else if (field.fields === undefined) reader.skip(wireType, number);
    else countMessage(reader.bytes(), { tally, depth: depth + 1, fields: field.fields });
  }
}

function fieldsOf(schema: DescMessage): Fields {
  return (number) => {
    const field = schema.fields.find((each) => each.number === number);
    if (field === undefined) return undefined;
    if (field.fieldKind !== "map") return { ...shapeOf(field), isList: field.fieldKind === "list" };
    const entry = [undefined, shapeOf({ scalar: field.mapKey }), { ...shapeOf(field), isObject: false }];
    return {
      wireType: WireType.LengthDelimited,
      isObject: field.mapKind === "message",
      fields: (at) => entry[at],
    };
  };
}

function shapeOf(
  { message, scalar = ScalarType.INT32 }: { message?: DescMessage; scalar?: ScalarType },
): FieldShape {
  if (message === undefined) return { wireType: WIRE_TYPES[scalar] ?? WireType.Varint };
  return { wireType: WireType.LengthDelimited, isObject: true, fields: fieldsOf(message) };
}

/** The wire types of the scalars that are not varints. */
const WIRE_TYPES: Readonly<Partial<Record<ScalarType, WireType>>> = {
  [ScalarType.STRING]: WireType.LengthDelimited,
  [ScalarType.BYTES]: WireType.LengthDelimited,
  [ScalarType.FLOAT]: WireType.Bit32,
  [ScalarType.FIXED32]: WireType.Bit32,
  [ScalarType.SFIXED32]: WireType.Bit32,
  [ScalarType.DOUBLE]: WireType.Bit64,
  [ScalarType.FIXED64]: WireType.Bit64,
  [ScalarType.SFIXED64]: WireType.Bit64,
};

class Tally {
  #objects = 0;
  #values = 0;

  addObject(): void {
    if (++this.#objects > MAX_REQUEST_OBJECTS) throw tooMany(`${MAX_REQUEST_OBJECTS} objects`);
  }

  addValue(): void {
    if (++this.#values > MAX_REQUEST_VALUES) throw tooMany(`${MAX_REQUEST_VALUES} values`);
  }
}

function tooMany(limit: string): ConnectError {
  const message = `Cannot read the request body: it has more than ${limit}; send less in one request`;
  return new ConnectError(message, Code.ResourceExhausted, WHOLE_MESSAGE);
}
