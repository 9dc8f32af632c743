/**
 * Hides from the role `read` what the role `operate` may see: the values of labels, the output of health
 * checks, and commands that could not be started. All can contain passwords. Responses are redacted as a whole when they leave the API, because many
 * messages quote a failed health check, also stored messages and those of other nodes.
 *
 * The role `operate` does not see the values of labels of a workload that only administrators may enter.
 */

import { clone, type DescMessage, isMessage, type Message, type MessageShape } from "@bufbuild/protobuf";
import { isReflectMessage, reflect, type ReflectMessage } from "@bufbuild/protobuf/reflect";
import type { Interceptor } from "@connectrpc/connect";
import {
  NodesStateResponseSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { InspectResponseSchema } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { callName } from "../rpc/access.ts";
import { CLIENT, type Principal } from "../rpc/principal.ts";
import { needsAdmin } from "../spec/host/host_privileges.ts";
import { REDACTED, redactMessage } from "../spec/redaction.ts";
import type { AccessTable } from "./interceptors.ts";

/** Returns an interceptor that applies {@linkcode visibleTo} to every response, except to logs. */
export function redactForReaders(table: AccessTable): Interceptor {
  return (next) => async (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    const response = await next(request);
    if (!isRedacted(request.method.output, client)) return response;
    if (table.get(callName(request.method))?.readsLogs) return response;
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
  if (!isRedacted(schema, client)) return response;
  const copy = clone(schema, response);
  if (client?.role === "read") redact(reflect(schema, copy));
  else redactPrivileged(copy);
  return copy;
}

function isRedacted(schema: DescMessage, client: Principal | undefined): boolean {
  if (client?.role !== "operate") return client?.role === "read";
  return [NodesStateResponseSchema, InspectResponseSchema].some(({ typeName }) =>
    typeName === schema.typeName
  );
}

function redactPrivileged(response: Message): void {
  const listed = isMessage(response, NodesStateResponseSchema)
    ? response.states.flatMap(({ workloads }) => workloads)
    : [];
  const inspected = isMessage(response, InspectResponseSchema) ? response.workload ?? [] : [];
  for (const { hasHostPrivileges, sourceRequest } of listed.concat(inspected)) {
    if (sourceRequest && (hasHostPrivileges || needsAdmin(sourceRequest))) redactLabels(sourceRequest);
  }
}

function redactLabels({ labels }: VmSpawnRequest): void {
  for (const name of Object.keys(labels)) labels[name] = REDACTED;
}

function redact(reflected: ReflectMessage): void {
  const { message } = reflected;
  if (isMessage(message, VmSpawnRequestSchema)) redactLabels(message);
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
  return typeof value === "string" ? redactMessage(value) : value;
}
