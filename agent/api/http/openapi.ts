import {
  type DescField,
  type DescMessage,
  type DescMethod,
  type DescService,
  type JsonObject,
  ScalarType,
} from "@bufbuild/protobuf";
import { RolloutResultSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type AccessRule, callName } from "../../rpc/access.ts";
import { isRollout, ROLLOUT_FAILED } from "../plain_rollouts.ts";
import { isPlainStream, JSON_LINES } from "../plain_streams.ts";
import { type GroupName, USER_CALLS } from "../user_calls.ts";

/**
 * Names of the 64-bit fields that are strings in protobuf's JSON, but numbers in the HTTP API of the upstream
 * Go project.
 */
export const NUMBER_FIELDS: readonly string[] = ["generation", "created_at_ms", "started_at_ms"];

/** Description of a path of the HTTP API, for the OpenAPI document. */
export interface Operation {
  summary: string;
  group: GroupName;
  /** HTTP methods that the path accepts. All have the same effect, except on a path that transfers a file. */
  methods: readonly string[];
  access: AccessRule;
  query?: readonly QueryParameter[];
  /** Message in the JSON body of the request. */
  request?: { schema: DescMessage; example: JsonObject };
  /**
   * Type of the response. A protobuf message or a "string" is sent in the field `response` of a JSON object,
   * and a `bare` message is the whole body. "none" means status 204.
   * "file" means raw bytes, which GET returns and PUT replaces. The other values are the media type of the
   * body.
   */
  response:
    | DescMessage
    | { bare: DescMessage; status: number }
    | "none"
    | "string"
    | "file"
    | "text/plain"
    | "application/json";
}

/** A parameter in the query string, or in the path. */
export interface QueryParameter {
  in?: "path";
  name: string;
  description: string;
  required: boolean;
  example: string | number;
  schema: Schema;
}

/** Comments from the .proto files, by the full name of the commented element. */
type Comments = Readonly<Record<string, string>>;

/** A JSON Schema. */
type Schema = Record<string, unknown>;

/**
 * Returns the OpenAPI 3.1 document of an agent. It describes `operations`, the paths of the HTTP API, and the
 * methods of `services` that are meant for users.
 */
export function openApiDocument(
  { version, operations, services, comments }: {
    version: string;
    operations: readonly (readonly [path: string, Operation])[];
    services: readonly DescService[];
    comments: Comments;
  },
) {
  const plain = new Schemas({ isConnect: false, comments });
  const connect = new Schemas({ isConnect: true, comments });
  const methods = new Map(services.flatMap(({ methods }) => methods).map((each) => [callName(each), each]));
  const paths: Record<string, object> = {};
  for (const [group, { examples }] of Object.entries(USER_CALLS)) {
    for (const [call, example] of Object.entries<JsonObject>(examples)) {
      const method = methods.get(call);
      // An agent does not serve the methods of a feature that is turned off.
      if (method === undefined) continue;
      const described = connectPath(method, { group, example, schemas: connect, comments });
      paths[`/${method.parent.typeName}/${method.name}`] = described;
    }
  }
  for (const [path, operation] of operations) {
    paths[path] = { ...paths[path], ...httpPath(operation, { path, schemas: plain }) };
  }
  return {
    openapi: "3.1.0",
    info: {
      title: "Hypercore agent",
      version,
      description: "Requests accept the names of fields in snake_case and in camelCase.",
      license: { name: "Apache-2.0", identifier: "Apache-2.0" },
    },
    servers: [{ url: "http://127.0.0.1:8001", description: "HTTP API of the agent on this machine" }],
    security: [{ token: [] }],
    tags: Object.entries(USER_CALLS).map(([name, { description }]) => ({ name, description })),
    paths,
    components: {
      securitySchemes: { token: { type: "http", scheme: "bearer", description: "An API token" } },
      schemas: { ...plain.named, ...connect.named },
    },
  };
}

function httpPath(
  { summary, group, methods, access, query = [], request, response }: Operation,
  { path, schemas }: { path: string; schemas: Schemas },
) {
  const content = response === "file"
    ? { "application/octet-stream": { schema: { type: "string", format: "binary" }, example: "Hello\n" } }
    : response === "text/plain" || response === "application/json"
    ? { [response]: {} }
    : response === "none"
    ? undefined
    : response !== "string" && "bare" in response
    ? json(schemas.of(response.bare))
    : json(object({ response: response === "string" ? STRING : schemas.of(response) }));
  const status = response === "none"
    ? 204
    : typeof response === "object" && "bare" in response
    ? response.status
    : 200;
  const operation = {
    tags: [group],
    summary,
    security: access.role === "none" ? [] : undefined,
    parameters: query.map((parameter) => ({ in: "query", ...parameter })),
    requestBody: request && { required: true, content: json(schemas.of(request.schema), request.example) },
    responses: responses(content, { error: object({ error: STRING }), status }),
  };
  const named = (method: string) => ({ operationId: method + path.replace(/\W/g, "_"), ...operation });
  if (response !== "file") {
    return Object.fromEntries(methods.map((each) => each.toLowerCase()).map((each) => [each, named(each)]));
  }
  const stored = { "204": { description: "Stored" }, default: operation.responses.default };
  return {
    get: named("get"),
    put: { ...named("put"), requestBody: { required: true, content }, responses: stored },
  };
}

function connectPath(
  method: DescMethod,
  { group, example, schemas, comments }: {
    group: string;
    example: JsonObject;
    schemas: Schemas;
    comments: Comments;
  },
) {
  const { parent, name, input, output } = method;
  const schema = schemas.of(isRollout(method) ? RolloutResultSchema : output);
  const content = isPlainStream(method) && !isRollout(method) ? { [JSON_LINES]: { schema } } : json(schema);
  const failed = {
    description: "The change has begun, but it has failed or its outcome is unknown",
    content,
  };
  return {
    post: {
      operationId: `${parent.name}_${name}`,
      tags: [group],
      summary: callName(method),
      description: comments[`${parent.typeName}.${name}`],
      requestBody: { required: true, content: json(schemas.of(input), example) },
      responses: {
        ...responses(content, { error: object({ code: STRING, message: STRING }) }),
        ...isRollout(method) && { [ROLLOUT_FAILED]: failed },
      },
    },
  };
}

function responses(content: object | undefined, { error, status = 200 }: { error: Schema; status?: number }) {
  return {
    [status]: { description: "OK", content },
    default: { description: "Rejected or failed", content: json(error) },
  };
}

/**
 * Derives JSON Schemas from protobuf messages, by https://protobuf.dev/programming-guides/json/. Connect writes field names in
 * camelCase. The HTTP API writes them as in the .proto files, and the {@linkcode NUMBER_FIELDS} as numbers.
 */
class Schemas {
  /**
   * Schemas of all messages referenced so far, including nested messages, by name in the OpenAPI document.
   */
  readonly named: Record<string, Schema> = {};

  constructor(private readonly options: { isConnect: boolean; comments: Comments }) {}

  /** Returns a reference to the schema of a message. */
  of({ typeName, fields }: DescMessage): Schema {
    const { isConnect, comments } = this.options;
    const name = isConnect ? typeName : `http.${typeName}`;
    if (!(name in this.named)) {
      const properties: Record<string, Schema> = {};
      // Registers the schema before visiting the fields, because a message can contain itself.
      this.named[name] = { ...object(properties), description: comments[typeName] };
      for (const field of fields) {
        const description = comments[`${typeName}.${field.name}`];
        properties[isConnect ? field.jsonName : field.name] = { ...this.#field(field), description };
      }
    }
    return { $ref: `#/components/schemas/${name}` };
  }

  #field(field: DescField): Schema {
    if (!this.options.isConnect && NUMBER_FIELDS.includes(field.name)) return { type: "integer" };
    const value = field.message !== undefined
      ? this.of(field.message)
      : field.enum !== undefined
      ? { ...STRING, enum: field.enum.values.map(({ name }) => name) }
      : scalarSchema(field.scalar!);
    if (field.fieldKind === "list") return { type: "array", items: value };
    return field.fieldKind === "map" ? { type: "object", additionalProperties: value } : value;
  }
}

const STRING: Schema = { type: "string" };

function scalarSchema(scalar: ScalarType): Schema {
  switch (scalar) {
    case ScalarType.STRING:
      return STRING;
    case ScalarType.BYTES:
      return { type: "string", contentEncoding: "base64" };
    case ScalarType.BOOL:
      return { type: "boolean" };
    case ScalarType.DOUBLE:
    case ScalarType.FLOAT:
      return { type: "number" };
    default: // All remaining scalar types are integers.
      return ScalarType[scalar].endsWith("64")
        ? { type: "string", pattern: "^-?[0-9]+$" }
        : { type: "integer" };
  }
}

function object(properties: Record<string, Schema>): Schema {
  return { type: "object", properties };
}

function json(schema: Schema, example?: JsonObject) {
  return { "application/json": { schema, example } };
}
