import { isMessage, type Message } from "@bufbuild/protobuf";
import { Code, ConnectError, createContextKey, type Interceptor } from "@connectrpc/connect";
import { ClusterService, VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Ballast } from "../../runtime/machine/ballast.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { callName, type ClientApi, type MethodRule } from "../rpc/access.ts";
import { seeEach } from "../rpc/first_message.ts";
import { CLIENT, isAdmin, isRoot, type Principal } from "../rpc/principal.ts";
import { allMessages, denied, type FieldRules, limitRequest } from "../rpc/scope.ts";
import { WARNING_HEADER } from "../rpc/warning_header.ts";
import { checkHostRole } from "../spec/host/host_privileges.ts";
import { fromUpstream, rejectUnknownFields } from "../spec/upstream_fields.ts";
import { checkEntry, checkSpawn } from "../apps/validation/token_mounts.ts";
import type { ScopeView } from "./scope.ts";
import { ACCESS_LOST } from "./guard.ts";
import { ERROR_TAG_HEADER } from "../../runtime/lib/error_tags.ts";
import { cannot } from "../../runtime/lib/errors.ts";

/** Rules of all methods that the API serves, by `callName`. */
export type AccessTable = ReadonlyMap<string, MethodRule & { fields: FieldRules }>;

/**
 * Collects the access rules of all services. Throws an Error if a method has no rule or is served twice,
 * which keeps the agent from starting.
 */
export function accessTable(apis: readonly ClientApi[]): AccessTable {
  const table = new Map<string, MethodRule & { fields: FieldRules }>();
  for (const { service, access, fields } of apis) {
    for (const method of service.methods) {
      const call = callName(method);
      if (!Object.hasOwn(access, method.localName)) {
        throw new Error(`Cannot serve "${call}": it has no access rule`);
      }
      if (table.has(call)) throw new Error(`Cannot serve "${call}": two services have this method`);
      table.set(call, { ...access[method.localName], fields });
    }
  }
  return table;
}

/** Returns an interceptor that translates the fields of upstream's clients, and rejects those that it does not know. */
export function translateUpstream(): Interceptor {
  return (next) => async (request) => {
    const { input, methodKind } = request.method;
    const translate = (whole: Message) => {
      for (const message of allMessages(whole, input)) {
        if (isMessage(message, VmSpawnRequestSchema)) Object.assign(message, fromUpstream(message));
      }
      if (request.service === ClusterService) rejectUnknownFields(whole);
    };
    if (!request.stream) translate(request.message);
    // No stream of several messages contains a spawn request.
    if (!request.stream || methodKind !== "server_streaming") return await next(request);
    return await next({ ...request, message: seeEach(request.message, translate) });
  };
}

/**
 * Returns an interceptor that restricts the requests of scoped clients to their scope, and filters the
 * responses.
 */
export function limitToScopes(table: AccessTable): Interceptor {
  return (next) => async (request) => {
    const scope = request.contextValues.get(CLIENT)?.scope;
    if (scope === undefined) return await next(request);
    const { fields, filter } = table.get(callName(request.method))!;
    const limit = (message: Message) =>
      limitRequest(message, { schema: request.method.input, fields, scope });
    if (!request.stream) limit(request.message);
    const response = await next(
      request.stream ? { ...request, message: seeEach(request.message, limit) } : request,
    );
    if (response.stream || filter === undefined) return response;
    return { ...response, message: filter(response.message, scope) };
  };
}

/**
 * Returns an interceptor that allows only administrators to start workloads with host privileges or to run
 * commands in such workloads. It also keeps every API token from mounting a project's host paths.
 */
export function guardHostPrivileges(table: AccessTable, view: ScopeView): Interceptor {
  return (next) => (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    if (isRoot(client)) return next(request);
    const { entersWorkload } = table.get(callName(request.method))!;
    const check = (whole: Message) => {
      for (const message of allMessages(whole, request.method.input)) {
        if (isMessage(message, VmSpawnRequestSchema)) {
          checkHostRole(message, client);
          // Skip `checkSpawn` for requests to deploy or change an application. The mounts that an application
          // may use depend on its stored record, so they are checked later, while the application's lock is
          // held.
          if (request.service !== AppService) checkSpawn(message, { store: view.apps, client });
        }
        if (!entersWorkload || isAdmin(client) || !("id" in message)) continue;
        message.id = unprivilegedWorkload(String(message.id), { view, client });
      }
    };
    if (!request.stream) check(request.message);
    return next(request.stream ? { ...request, message: seeEach(request.message, check) } : request);
  };
}

/**
 * Checks that a client without the role `admin` may run commands in a workload, and returns the workload's
 * id. The caller must use this id, because the name could belong to another workload by then. Throws `denied`
 * or `not-found`.
 */
export function unprivilegedWorkload(
  idOrName: string,
  { view, client }: { view: ScopeView; client?: Principal },
): string {
  const { id, hasHostPrivileges, sourceRequest } = view.find(idOrName).workload;
  if (sourceRequest !== undefined) checkEntry(sourceRequest, { store: view.apps, client });
  if (!hasHostPrivileges) return id;
  throw denied(
    "enter workload",
    id,
    "you cannot run commands in workloads that have host privileges or Docker's socket; use a token with the role admin",
  );
}

/**
 * Returns an interceptor that rejects calls that store data while the node's disk is full. Before a call that
 * frees disk space, it deletes the ballast, a file that reserves some space for this purpose, so that the
 * call can proceed.
 */
export function guardDisk(
  table: AccessTable,
  ballast: Pick<Ballast, "makeSpace" | "requireSpace">,
): Interceptor {
  return (next) => async (request) => {
    const { stores, freesSpace } = table.get(callName(request.method))!;
    if (stores !== undefined) await ballast.requireSpace(stores);
    if (freesSpace) await ballast.makeSpace("removal");
    return await next(request);
  };
}

/**
 * Returns an interceptor that rejects changes to applications while this node's network link is so faulty
 * that the other nodes treat the node as failed.
 */
export function guardLink(table: AccessTable, core: Pick<ClusterCore, "hasWorseLink">): Interceptor {
  return (next) => async (request) => {
    if (
      core.hasWorseLink && request.service === AppService &&
      table.get(callName(request.method))!.isOverridable
    ) {
      throw cannot(
        "change the application",
        "precondition",
        "this node's network connection drops large packets; run the command on another node",
      );
    }
    return await next(request);
  };
}

/**
 * Returns an interceptor that adds a warning to the response if this node cannot reach a majority, or if its
 * network drops large packets. It warns only on calls that make changes which the rest of the cluster could
 * later override.
 */
export function warnOfMinority(
  table: AccessTable,
  core: Pick<ClusterCore, "hasMajority" | "hasBadLink" | "headcount">,
): Interceptor {
  return (next) => async (request) => {
    const { hasMajority, hasBadLink } = core;
    if ((hasMajority && !hasBadLink) || !table.get(callName(request.method))!.isOverridable) {
      return await next(request);
    }
    const { alive, known } = core.headcount;
    const reached = known === 1 ? "no other member since its start" : `only ${alive} of ${known} members`;
    const problem = hasBadLink
      ? "this node's network connection drops large packets, so the others may not learn of this change until it is repaired"
      : `this node reaches ${reached}`;
    const response = await next(request);
    response.header.set(
      WARNING_HEADER,
      `${problem}; a change that the others make meanwhile may override this one`,
    );
    return response;
  };
}

/**
 * Context key of a signal that aborts when the client's token or login becomes invalid during a call; see
 * `OpenCalls`.
 */
export const ACCESS_ENDED = createContextKey<AbortSignal | undefined>(undefined, {
  description: "end of the client's access",
});

/** Returns the error for a call that is aborted because the client's token or login is no longer valid. */
export function accessLost(): ConnectError {
  return new ConnectError(ACCESS_LOST, Code.Unauthenticated, { [ERROR_TAG_HEADER]: "access-lost" });
}

/**
 * Returns an interceptor that blocks all messages in both directions once the client has lost access. This is
 * needed because a client can delay sending a request until after the revocation, and not every method checks
 * the abort signal.
 */
export function stopAtLostAccess(): Interceptor {
  return (next) => async (request) => {
    const ended = request.contextValues.get(ACCESS_ENDED);
    const check = () => {
      if (ended?.aborted) throw accessLost();
    };
    check();
    try {
      const response = await next(
        request.stream ? { ...request, message: checkedRequests(request.message, check) } : request,
      );
      return response.stream ? { ...response, message: checkedResponses(response.message, check) } : response;
    } catch (error) {
      check();
      throw error;
    }
  };
}

/**
 * Calls `check` whenever a request message arrives. This is not a generator, because a generator's `return`
 * would wait for a pending message.
 */
function checkedRequests<T>(messages: AsyncIterable<T>, check: () => void): AsyncIterable<T> {
  return {
    [Symbol.asyncIterator]() {
      const inner = messages[Symbol.asyncIterator]();
      return {
        next: () => inner.next().finally(check),
        return: (value) => inner.return?.(value) ?? Promise.resolve({ done: true, value }),
      };
    },
  };
}

async function* checkedResponses<T>(messages: AsyncIterable<T>, check: () => void): AsyncGenerator<T> {
  try {
    for await (const message of messages) {
      check();
      yield message;
    }
  } catch (error) {
    check();
    throw error;
  }
  // Check once more whether the client has lost access, because an aborted event stream finishes without
  // throwing an error.
  check();
}
