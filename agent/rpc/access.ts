import type { DescMethod, DescService, Message, MessageShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { Role } from "./principal.ts";
import type { FieldRules, Scope } from "./scope.ts";

/** Access rule of an API method or HTTP path. */
export interface AccessRule {
  /** Minimum role of the client; "none" if no token is required. */
  role: Role | "none";
  /** Settings for the method's audit log entries; absent if its calls are not recorded. */
  recorded?: Recorded;
  /**
   * Allows clients whose token is limited to a {@linkcode Scope} to make this call. If absent, such clients
   * are denied. With either value, the request's fields are checked; see {@linkcode ClientApi.fields}.
   *
   * - `request`: the request names an object, which must be in the scope.
   * - `any`: the call concerns no workload, or its response is filtered.
   */
  scope?: "request" | "any";
  /** Set if a client with a scope needs the right to its scope's secrets, backups and exports (`--data`). */
  needsDataRight?: true;
  /** Set if the call only reads logs. A token with `--logs` may make it despite its role `read`. */
  readsLogs?: true;
  /**
   * Set if the call gives access to the inside of the workload named in the field `id`. If that workload has
   * host privileges, the call needs the role `admin`.
   */
  entersWorkload?: true;
  /** Set for a step in a sandbox. It counts against the limits of that sandbox, not against the token's open calls. */
  isStep?: true;
}

/** Settings for recording the calls of a method in the audit log. */
export interface Recorded {
  /** Request fields to log, which identify the object of the call. They must never contain secrets. */
  fields: readonly string[];
  /**
   * Set for long-running calls, such as exec sessions. Such a call is written to the audit log when it sends
   * its first response, without waiting for it to end.
   */
  isSession?: true;
  /**
   * Set for a unary call that lasts for as long as the client wants. Like a stream, it gets an audit entry
   * with the result `started` while it runs.
   */
  isSlow?: true;
}

/** Rules for the calls of an API method whose responses have the type `Response`. */
export interface MethodRule<Response = Message> extends AccessRule {
  /** Returns the part of a unary response that a client with a scope may see. */
  filter?(response: Response, scope: Scope): Response;
  /**
   * Set for a call that succeeds even if the node cannot reach a majority of the cluster. The client then
   * gets a warning, because a conflicting change on the other side of the partition could later override this
   * one.
   */
  isOverridable?: true;
  /**
   * Set if the call adds data to the node, and must be rejected while the node's disk is full. The value is
   * the action for the error message, such as "deploy".
   */
  stores?: string;
  /**
   * Set if the call frees disk space, but must first write to containerd's database or the records. On a full
   * disk, the node frees a little space for that write.
   */
  freesSpace?: true;
  /**
   * For a streaming method, the alternative to suggest to a client that calls it with plain JSON, such as
   * `GET /logs?id=NAME`.
   */
  instead?: string;
}

/** Access rule for a read-only call that every token without a scope may make. */
export const READ: AccessRule = { role: "read" };

/** Access rule for a call that returns logs. The role `read` is not enough, because logs can contain secrets. */
export const READ_LOGS: AccessRule = { role: "operate", scope: "request", readsLogs: true };

/** Addition to a rule that lets a token with `--data` make the call for an object in its scope. */
export const OWN_DATA = { scope: "request", needsDataRight: true } as const;

/**
 * Returns the access rule for a call that needs `role`, and is recorded in the audit log with these request
 * fields. Tokens with a scope cannot make such a call.
 */
export function changes(role: Role, ...fields: string[]): AccessRule {
  return { role, recorded: { fields } };
}

/** A service for clients, with the rules that the API enforces before it calls a method. */
export interface ClientApi<S extends DescService = DescService> {
  service: S;
  methods: ServiceImpl<S>;
  access: {
    [Name in keyof S["method"]]: MethodRule<MessageShape<S["method"][Name]["output"]>>;
  };
  /** Rules for all fields that tokens with a scope can send. A field without a rule is refused. */
  fields: FieldRules;
}

/** Declares a service for clients. The call fails to compile if a method has no access rule. */
export function clientApi<S extends DescService>(
  service: S,
  { methods, access, fields = [] }: Pick<ClientApi<S>, "methods" | "access"> & { fields?: FieldRules },
): ClientApi {
  return { service, methods, access, fields } as unknown as ClientApi;
}

/** A service for the other members. They are authenticated by their connection, and may call every method. */
export interface PeerApi<S extends DescService = DescService> {
  service: S;
  methods: Partial<ServiceImpl<S>>;
  /** The methods whose calls are recorded in the audit log. */
  recorded: { [Name in keyof S["method"]]?: Recorded };
}

/**
 * Declares an RPC service that other members of the cluster may call, with the access rules of its methods.
 */
export function peerApi<S extends DescService>(
  service: S,
  { methods, recorded = {} }: Pick<PeerApi<S>, "methods"> & Partial<Pick<PeerApi<S>, "recorded">>,
): PeerApi {
  return { service, methods, recorded } as unknown as PeerApi;
}

/** Returns the name of a method in access rules, the audit log and metrics: `Service/Method`. */
export function callName({ parent, name }: DescMethod): string {
  return `${parent.name}/${name}`;
}
