import { type DescField, type DescMessage, type DescService, ScalarType } from "@bufbuild/protobuf";
import type { AccessRule } from "../../rpc/access.ts";

/** Names of the 64-bit fields that are strings in protobuf's JSON, but numbers in the HTTP API of the Go original. */
export const NUMBER_FIELDS: readonly string[] = ["generation", "created_at_ms", "started_at_ms"];

/** What clients can know about a path of the HTTP API. */
export interface Operation {
  summary: string;
  /** Methods that the path accepts, all with the same effect unless the response is a file. */
  methods: readonly string[];
  access: AccessRule;
  query?: readonly QueryParameter[];
  /** Message in the JSON body of the request. */
  request?: DescMessage;
  /**
   * A message or a "string" in the field `response` of a JSON object, or the media type of any other body. GET returns a "file" as
   * bytes, and PUT replaces it.
   */
  response: DescMessage | "string" | "file" | "text/plain" | "application/json";
}

/** A parameter in the query string. */
export interface QueryParameter {
  name: string;
  description: string;
  required: boolean;
  schema: Schema;
}

/** A JSON Schema. */
type Schema = Record<string, unknown>;

/**
 * Returns the OpenAPI 3.1 document of an agent: the `operations` of the HTTP API by their path, and the unary methods of `services`
 * as Connect calls, which are served on another port. Descriptors contain no comments, so only the .proto files explain the fields.
 */
export function openApiDocument(
  { version, operations, services }: {
    version: string;
    operations: Readonly<Record<string, Operation>>;
    services: readonly DescService[];
  },
) {
  const plain = new Schemas({ isConnect: false }), connect = new Schemas({ isConnect: true });
  const paths = Object.fromEntries([
    ...Object.entries(operations).map(([path, operation]) => [path, httpPath(operation, plain)]),
    ...services.flatMap(({ methods }) => methods).filter(({ methodKind }) => methodKind === "unary")
      .map((method) => [`/${method.parent.typeName}/${method.name}`, connectPath(method, connect)]),
  ]);
  return {
    openapi: "3.1.0",
    info: {
      title: "Hypercore agent",
      version,
      description:
        "The .proto files of Hypercore explain the fields. Requests accept their names also in camelCase.",
      license: { name: "Apache-2.0", identifier: "Apache-2.0" },
    },
    servers: [{ url: "http://127.0.0.1:8001", description: "HTTP API of the agent on this machine" }],
    security: [{ token: [] }],
    paths,
    components: {
      securitySchemes: { token: { type: "http", scheme: "bearer", description: "An API token" } },
      schemas: { ...plain.named, ...connect.named },
    },
  };
}

function httpPath({ summary, methods, access, query = [], request, response }: Operation, schemas: Schemas) {
  const content = response === "file"
    ? { "application/octet-stream": {} }
    : response === "text/plain" || response === "application/json"
    ? { [response]: {} }
    : json(object({ response: response === "string" ? STRING : schemas.of(response) }));
  const operation = {
    summary,
    security: access.role === "none" ? [] : undefined,
    parameters: query.map((parameter) => ({ ...parameter, in: "query" })),
    requestBody: request && { required: true, content: json(schemas.of(request)) },
    responses: responses(content, object({ error: STRING })),
  };
  if (response !== "file") {
    return Object.fromEntries(methods.map((method) => [method.toLowerCase(), operation]));
  }
  const stored = { "204": { description: "Stored" }, default: operation.responses.default };
  return {
    get: operation,
    put: { ...operation, requestBody: { required: true, content }, responses: stored },
  };
}

function connectPath({ input, output }: { input: DescMessage; output: DescMessage }, schemas: Schemas) {
  return {
    servers: [{ url: "http://127.0.0.1:8000", description: "API port (Connect; gRPC and gRPC-Web too)" }],
    post: {
      requestBody: { required: true, content: json(schemas.of(input)) },
      responses: responses(json(schemas.of(output)), object({ code: STRING, message: STRING })),
    },
  };
}

function responses(content: object, error: Schema) {
  return {
    "200": { description: "OK", content },
    default: { description: "Refused or failed", content: json(error) },
  };
}

/**
 * Derives JSON Schemas from protobuf messages, by https://protobuf.dev/programming-guides/json/. Connect writes field names in
 * camelCase. The HTTP API writes them as in the .proto files, and the {@linkcode NUMBER_FIELDS} as numbers.
 */
class Schemas {
  /** Schemas of the messages that were asked for, and of those in their fields, by their name in the document. */
  readonly named: Record<string, Schema> = {};

  constructor(private readonly dialect: { isConnect: boolean }) {}

  /** Returns a reference to the schema of a message. */
  of({ typeName, fields }: DescMessage): Schema {
    const { isConnect } = this.dialect;
    const name = isConnect ? typeName : `http.${typeName}`;
    if (!(name in this.named)) {
      const properties: Record<string, Schema> = {};
      this.named[name] = object(properties); // before the fields, because a message can contain itself
      for (const field of fields) properties[isConnect ? field.jsonName : field.name] = this.#field(field);
    }
    return { $ref: `#/components/schemas/${name}` };
  }

  #field(field: DescField): Schema {
    if (!this.dialect.isConnect && NUMBER_FIELDS.includes(field.name)) return { type: "integer" };
    const value = field.message !== undefined
      ? this.of(field.message)
      : field.enum !== undefined
      ? { enum: field.enum.values.map(({ name }) => name) }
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
    default: // integers
      return ScalarType[scalar].endsWith("64")
        ? { type: "string", pattern: "^-?[0-9]+$" }
        : { type: "integer" };
  }
}

function object(properties: Record<string, Schema>): Schema {
  return { type: "object", properties };
}

function json(schema: Schema) {
  return { "application/json": { schema } };
}
