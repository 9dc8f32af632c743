/**
 * Hides from the role `read` what the role `operate` may see: the values of labels, and the output of health
 * checks. Both can contain passwords. Responses are redacted as a whole when they leave the API, because many
 * messages quote a failed health check, also stored messages and those of other nodes.
 */

import { clone, type DescMessage, isMessage, type MessageShape } from "@bufbuild/protobuf";
import { isReflectMessage, reflect, type ReflectMessage } from "@bufbuild/protobuf/reflect";
import type { Interceptor } from "@connectrpc/connect";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CLIENT, type Principal } from "../rpc/principal.ts";
import { REDACTED, withoutCheckOutput } from "../spec/redaction.ts";

/** Returns an interceptor that applies {@linkcode visibleTo} to every response. */
export function redactForReaders(): Interceptor {
  return (next) => async (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    const response = await next(request);
    if (client?.role !== "read") return response;
    const options = { schema: request.method.output, client };
    if (!response.stream) return { ...response, message: visibleTo(response.message, options) };
    const { message: messages } = response;
    async function* redacted() {
      for await (const message of messages) yield visibleTo(message, options);
    }
    return { ...response, message: redacted() };
  };
}

/** Returns a response as a client may see it. Does not modify the response, which can be the node's own state. */
export function visibleTo<Schema extends DescMessage>(
  response: MessageShape<Schema>,
  { schema, client }: { schema: Schema; client: Principal | undefined },
): MessageShape<Schema> {
  if (client?.role !== "read") return response;
  const copy = clone(schema, response);
  redact(reflect(schema, copy));
  return copy;
}

function redact(reflected: ReflectMessage): void {
  const { message } = reflected;
  if (isMessage(message, VmSpawnRequestSchema)) {
    for (const name of Object.keys(message.labels)) message.labels[name] = REDACTED;
  }
  for (const field of reflected.fields.filter((each) => reflected.isSet(each))) {
    // Cutting the text of a JSON document would make it invalid.
    if (field.name.endsWith("_json")) continue;
    if (field.fieldKind === "list") {
      const list = reflected.get(field);
      for (const [index, item] of list.entries()) list.set(index, redactedValue(item));
    } else if (field.fieldKind === "map") {
      const map = reflected.get(field);
      for (const [key, item] of [...map]) map.set(key, redactedValue(item));
    } else {
      reflected.set(field, redactedValue(reflected.get(field)));
    }
  }
}

function redactedValue(value: unknown): unknown {
  if (isReflectMessage(value)) redact(value);
  return typeof value === "string" ? withoutCheckOutput(value) : value;
}
