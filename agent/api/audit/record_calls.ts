import { type DescMethod, isMessage, toJsonString } from "@bufbuild/protobuf";
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { VmSpawnResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  TokenLimitsSchema,
  UpdateTokenRequest_ValuesSchema,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { COMMAND_HEADER } from "../../trust/beacon/signed_command.ts";
import { CALLER } from "../../cluster/peer/mod.ts";
import { callName, type PeerApi, type Recorded } from "../../rpc/access.ts";
import {
  type Audit,
  type AuditEntry,
  type NewEntry,
  NOBODY,
  REFUSED,
  STARTED,
} from "../../rpc/audit_entry.ts";
import { codeName } from "../../rpc/count_calls.ts";
import { fieldsOf, seeFirst } from "../../rpc/first_message.ts";
import { CLIENT, clientOfCall } from "../../rpc/principal.ts";
import type { Access } from "../guard.ts";
import type { AccessTable } from "../interceptors.ts";

/**
 * If a streaming call has no audit entry after this many milliseconds, an entry with the result `started` is
 * written. Otherwise a client could avoid the audit log by never reading the response or never completing an
 * upload.
 */
export const MAX_UNRECORDED_MS = 5_000;

type Request = Parameters<ReturnType<Interceptor>>[0];
type Source = Pick<AuditEntry, "who" | "via" | "from" | "signed">;

/** Returns an interceptor that records calls from clients in the audit log, as defined in the access table. */
export function recordClientCalls(table: AccessTable, audit: Audit): Interceptor {
  const write = (entry: NewEntry) =>
    entry.result === REFUSED.role ? audit.refused(entry) : audit.record(entry);
  return recordCalls(write, (method) => table.get(callName(method))!.recorded, ({ contextValues }) => {
    const client = contextValues.get(CLIENT);
    return client && { who: client.principal.name, from: client.host };
  });
}

/**
 * Returns an interceptor that records calls from other nodes in the audit log. The entry of a forwarded call also names the client.
 */
export function recordPeerCalls(apis: readonly PeerApi[], audit: Pick<Audit, "record">): Interceptor {
  const recordedOf = ({ parent, localName }: DescMethod) =>
    apis.find(({ service }) => service === parent)!.recorded[localName];
  const write = (entry: NewEntry) => audit.record(entry);
  return recordCalls(write, recordedOf, ({ contextValues, header }) => {
    const caller = contextValues.get(CALLER);
    if (caller === undefined) return undefined;
    const { nodeId, host: from } = caller;
    const who = clientOfCall(header);
    const signed = header.get(COMMAND_HEADER) ?? undefined;
    return { ...who === undefined ? { who: `node/${nodeId}` } : { who, via: nodeId }, from, signed };
  });
}

function recordCalls(
  write: (entry: NewEntry) => void,
  recordedOf: (method: DescMethod) => Recorded | undefined,
  sourceOf: (request: Request) => Source | undefined,
): Interceptor {
  return (next) => async (request) => {
    const call = callName(request.method);
    const recorded = recordedOf(request.method);
    const source = recorded && sourceOf(request);
    if (recorded === undefined || source === undefined) return await next(request);
    let object = "";
    let isDone = false;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const record = (result: string, created = "") => {
      if (isDone) return;
      isDone = true;
      clearTimeout(timer);
      // The fields of an invalid request are not recorded, because they may contain anything, even a secret.
      // Uploads are the exception, because an upload can turn out to be invalid after it had an effect.
      const named = result === INVALID && request.method.methodKind !== "client_streaming"
        ? ""
        : [...new Set([object, created])].filter((text) => text !== "").join(" ");
      write({ ...source, call, object: named, result });
    };
    const named = (message: unknown) => {
      object = objectOf(message, recorded);
      if (!(request.stream || recorded.isSlow) || isDone) return;
      timer = setTimeout(() => write({ ...source, call, object, result: STARTED }), MAX_UNRECORDED_MS);
    };
    if (!request.stream) named(request.message);
    try {
      const response = await next(
        request.stream ? { ...request, message: seeFirst(request.message, named) } : request,
      );
      if (response.stream) {
        return { ...response, message: watched(response.message, recorded, record) };
      }
      record("ok", createdId(response.message));
      return response;
    } catch (error) {
      record(codeName(ConnectError.from(error).code));
      throw error;
    }
  };
}

const INVALID = codeName(Code.InvalidArgument);

/**
 * Returns the audit log's description of what an API call acts on: the values of the selected `fields` of the
 * request, separated by spaces.
 */
function objectOf(message: unknown, { fields }: Recorded): string {
  const values = fieldsOf(message);
  return fields.map((name) => {
    const value = values[name];
    if (typeof value === "boolean") return `${name}=${value}`;
    if (Array.isArray(value)) return value.map((each) => each.path ?? each).join();
    if (isMessage(value, UpdateTokenRequest_ValuesSchema)) return `${name}=${value.values}`;
    if (isMessage(value, TokenLimitsSchema)) return toJsonString(TokenLimitsSchema, value);
    // If the field contains a whole application, only its name is recorded.
    return String((value as { name?: string } | undefined)?.name ?? value ?? "");
  }).filter((text) => text !== "").join(" ");
}

/**
 * Returns the id of the new workload if the message is a spawn response or the last event of a spawn stream; otherwise an empty
 * string.
 */
function createdId(message: unknown): string {
  const { event } = message as { event?: { value?: unknown } };
  const result = event?.value ?? message;
  return isMessage(result, VmSpawnResponseSchema) ? result.id : "";
}

async function* watched<T>(
  messages: AsyncIterable<T>,
  { isSession }: Recorded,
  record: (result: string, created?: string) => void,
): AsyncGenerator<T> {
  let created = "";
  try {
    for await (const message of messages) {
      if (isSession) record("ok");
      created ||= createdId(message);
      yield message;
    }
    record("ok", created);
  } catch (error) {
    record(codeName(ConnectError.from(error).code));
    throw error;
  } finally {
    record(codeName(Code.Canceled));
  }
}

/**
 * Records in the audit log that a request was refused because of a bad token, an insufficient role or a rate
 * limit.
 */
export function recordRefusal(
  audit: Pick<Audit, "refused">,
  { principal, refusal }: Access,
  { host: from, call }: { host: string; call: string | undefined },
): void {
  if (refusal?.kind === "wrong-token" || refusal?.kind === "suspended") {
    audit.refused({ who: NOBODY, from, call: "token", result: REFUSED.token });
  }
  if (principal === undefined || call === undefined) return;
  if (refusal?.kind === "role" || refusal?.kind === "limit") {
    audit.refused({ who: principal.name, from, call, result: REFUSED[refusal.kind] });
  }
}
