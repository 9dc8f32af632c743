import { isMessage, type Message } from "@bufbuild/protobuf";
import { Code, ConnectError, createContextKey, type Interceptor } from "@connectrpc/connect";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Ballast } from "../../runtime/ballast.ts";
import type { ClusterCore } from "../cluster/state/core/cluster_core.ts";
import { callName, type ClientApi, type MethodRule } from "../rpc/access.ts";
import { seeEach } from "../rpc/first_message.ts";
import { CLIENT, isAdmin, isRoot, type Principal } from "../rpc/principal.ts";
import { allMessages, denied, type FieldRules, limitRequest } from "../rpc/scope.ts";
import { WARNING_HEADER } from "../rpc/warning_header.ts";
import { checkHostRole } from "../spec/host_privileges.ts";
import { checkEntry, checkSpawn } from "../scheduling/apps/home/token_mounts.ts";
import type { ScopeView } from "./scope.ts";
import { ACCESS_LOST } from "./guard.ts";

/** Rules of all methods that the API serves, by `callName`. */
export type AccessTable = ReadonlyMap<string, MethodRule & { fields: FieldRules }>;

/** Collects the rules of services. Throws an Error if a method has none or is served twice, so that the agent does not start. */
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

/** Returns an interceptor that checks each request of clients with a scope, and filters the responses. */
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

/** Returns an interceptor that lets only administrators ask for workloads with host privileges, or enter them, and no token mount a project. */
export function guardHostPrivileges(table: AccessTable, view: ScopeView): Interceptor {
  return (next) => (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    if (isRoot(client)) return next(request);
    const { entersWorkload } = table.get(callName(request.method))!;
    const check = (whole: Message) => {
      for (const message of allMessages(whole, request.method.input)) {
        if (isMessage(message, VmSpawnRequestSchema)) {
          checkHostRole(message, client);
          // What an application may mount depends on its record, which is read under its lock.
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
 * Returns the id of a workload that a client without the role `admin` may enter. The call must use that, because a name could belong to
 * another workload by then. Throws `denied` or `not-found`.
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
    "you cannot run commands in workloads that have host privileges; use a token with the role admin",
  );
}

/** Returns an interceptor that refuses new data while the node's disk is full, and makes room for the calls that free space. */
export function guardDisk(
  table: AccessTable,
  ballast: Pick<Ballast, "makeRoom" | "requireRoom">,
): Interceptor {
  return (next) => async (request) => {
    const { stores, freesSpace } = table.get(callName(request.method))!;
    if (stores !== undefined) await ballast.requireRoom(stores);
    if (freesSpace) await ballast.makeRoom("removal");
    return await next(request);
  };
}

/** Returns an interceptor that refuses changes of applications on a node that the others take for failed because of its link. */
export function guardLink(table: AccessTable, core: Pick<ClusterCore, "hasWorseLink">): Interceptor {
  return (next) => async (request) => {
    if (
      core.hasWorseLink && request.service === AppService &&
      table.get(callName(request.method))!.isOverridable
    ) {
      throw new ConnectError(
        "Cannot change the application: this node's network connection drops large packets; run the command on another node",
        Code.FailedPrecondition,
      );
    }
    return await next(request);
  };
}

/** Returns an interceptor that adds a warning to the responses of overridable calls while this node reaches no majority. */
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
    const trouble = hasBadLink
      ? "this node's network connection drops large packets, so the others may not learn of this change until it is repaired"
      : `this node reaches ${reached}`;
    const response = await next(request);
    response.header.set(
      WARNING_HEADER,
      `${trouble}; a change that the others make meanwhile may override this one`,
    );
    return response;
  };
}

/** Context key of a signal that aborts when the client of a call has lost its access; see `OpenCalls`. */
export const ACCESS_ENDED = createContextKey<AbortSignal | undefined>(undefined, {
  description: "end of the client's access",
});

/** Returns the error with which a call ends when its client has lost its access. */
export function accessLost(): ConnectError {
  return new ConnectError(ACCESS_LOST, Code.Unauthenticated);
}

/**
 * Returns an interceptor that passes no message in either direction once the client has lost its access. A client can hold its
 * request back until then, and not every method heeds its signal.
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

/** Not a generator, whose `return` would wait for a pending message. */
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
  // Streams of events end without an error when their signal aborts.
  check();
}
