import { isDeepStrictEqual } from "node:util";
import {
  type DescField,
  type DescMessage,
  isFieldSet,
  type Message,
  type MessageShape,
} from "@bufbuild/protobuf";
import type { NodesStateResponse, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, type RuntimeError } from "../../runtime/lib/errors.ts";

/**
 * Restricts a client to the workloads in its token's scope. The scope "web" includes only that name, and
 * "web-*" includes all names that start with "web-". The `require…` methods throw `denied`. Implemented by
 * `TokenScope` in agent/api/scope.ts.
 */
export interface Scope {
  /** The token's scope as `token list` shows it, such as "web,web-*". */
  readonly name: string;
  /** Reports whether the scope includes the name of an application, or of a workload that belongs to no application. */
  covers(name: string): boolean;
  /**
   * Returns whether the scope includes a workload, given its listed name. Replicas and the jobs of `run
   * SERVICE` are checked by the name of their application.
   */
  coversWorkload(name: string): boolean;
  /**
   * Returns the id of a workload in the scope. The name of a removed workload is returned unchanged, because its log can still be
   * read by name. Throws `not-found` for a workload outside the scope, as if it did not exist.
   */
  workload(idOrName: string): string;
  /** Reports whether an id belongs to a workload in the scope. */
  includes(id: string): boolean;
  /** Returns the workloads that are in the API token's scope, and of each node only its id, name and address. */
  list(all: NodesStateResponse): NodesStateResponse;
  /**
   * Throws `denied` unless the name of a workload or application is in the scope. `action` is a verb phrase
   * for the error, such as "spawn workload".
   */
  requireName(action: string, name: string): void;
  /**
   * Throws `denied` if the call enters or changes something, and the application has the grant of Docker's
   * socket. Any of its workloads could use a socket proxy, or reconfigure a reverse proxy through a volume.
   * `workload`, `requireName` and `requireResource` include this check. `action` and `name` are for the error.
   */
  requireChangeable(application: string, object: { action: string; name: string }): void;
  /**
   * Returns whether a volume, network or secret is in the scope. The name of an application's resource starts
   * with the application's name, followed by `_` or `.`.
   */
  owns(name: string): boolean;
  /**
   * Throws `denied` unless the token may use a volume, network or secret. The name must be in the token's
   * scope, and must not belong to an application that was granted access to Docker's socket.
   */
  requireResource(kind: "volume" | "network" | "secret", name: string): void;
  /**
   * Checks that the API token may run an image: the token lists the image's repository, or an application in
   * the token's scope has built the image. Throws `invalid` if the image reference is malformed.
   */
  requireImage(text: string): void;
  /**
   * Throws `denied` unless the token may use all domains of a request. Ignores malformed domains, because no
   * workload can start with them.
   */
  requireDomains(request: Pick<VmSpawnRequest, "domains">): void;
  /**
   * Throws `denied` unless the token may use a host port. `isShared` is true for an HTTP port that other
   * workloads can use too.
   */
  requirePort(port: number, options: { isShared: boolean }): void;
  /** Throws `exhausted` unless the scope's share of the cluster's records has room for these. */
  requireShare(
    group: SharedRecords,
    options: { added: { size: number; bytes: number }; action: string },
  ): void;
}

/** The groups of records of which each scope has a share; see agent/apps/store/scope_shares.ts. */
export type SharedRecords =
  | "applications"
  | "details"
  | "revisions"
  | "contents"
  | "requests"
  | "volumes"
  | "secrets"
  | "images";

/** The amount of one more record whose size hardly matters. */
export const ONE_RECORD = { size: 1, bytes: 1 };

/**
 * How a request field is checked for a token with a scope:
 *
 * - `free`: any value is allowed, because it affects only the caller's own workloads or response. Policies
 *   limit resources.
 * - `nested`: the field contains messages, whose fields have their own rules.
 * - `refused`: the field must not be set.
 * - a function, which throws if the field exceeds the scope, and may rewrite the field. It is called even if
 *   the field is not set.
 */
type Rule<M> = "free" | "nested" | "refused" | ((message: M, scope: Scope, isNested: boolean) => void);

/** Rules for the fields of one message, keyed by the fields' TypeScript names. */
export type Rules<M> = Readonly<Record<string, Rule<M>>>;

/**
 * Rules for the fields of several messages; see {@linkcode rules}. tests/cluster/access_test.ts fails if a
 * field has no rule.
 */
export type FieldRules = readonly { typeName: string; rules: Rules<never> }[];

/**
 * Checks each field of a request against the scope of the client's token, using the rules in `fields`. Also
 * replaces workload names in the request with ids. Throws `denied` or `not-found` if the request exceeds the
 * scope. Fields that have the same value in `present` are not checked.
 */
export function limitRequest(
  message: Message,
  { schema, fields, scope, isNested = false, present }: {
    schema: DescMessage;
    fields: FieldRules;
    scope: Scope;
    isNested?: boolean;
    present?: Message;
  },
): void {
  // Reject unknown fields. This node would pass them on unchecked, and a node with a newer version would act
  // on them.
  const unknown = message.$unknown?.[0];
  if (unknown !== undefined) {
    throw denied("set field", `${schema.name}.${unknown.no}`, "only fields that the agent knows are allowed");
  }
  const rules = fields.find(({ typeName }) => typeName === schema.typeName)?.rules;
  for (const field of schema.fields) {
    const valueIn = (each: Message) => Reflect.get(each, field.oneof?.localName ?? field.localName);
    if (present !== undefined && isDeepStrictEqual(valueIn(message), valueIn(present))) continue;
    const rule = rules?.[field.localName] ?? "refused";
    if (typeof rule === "function") rule(message as never, scope, isNested);
    if (rule === "free" || !isFieldSet(message, field)) continue;
    if (rule === "refused") throw denied("set field", field.name, "it must be empty");
    for (const inner of messagesIn(message, field)) {
      limitRequest(inner, { schema: field.message!, fields, scope, isNested: true });
    }
  }
}

/**
 * Declares, for each field of a request message, how the field is checked against the scope of the client's
 * token.
 */
export function rules<S extends DescMessage>(
  { typeName }: S,
  rules: Rules<MessageShape<S>>,
): FieldRules[number] {
  return { typeName, rules };
}

/**
 * Returns field rules that apply `rule` to each request field in `names`, a space-separated list. Field rules
 * say what a token with a limited scope may put into a request.
 */
export function all(rule: "free" | "nested" | "refused", names: string): Rules<unknown> {
  return Object.fromEntries(names.split(" ").map((name) => [name, rule]));
}

/**
 * Rule for a field `id` with the id or name of a workload, which must be in the scope. A name is replaced
 * with the workload's id.
 */
export function ownWorkload(request: { id: string }, scope: Scope): void {
  request.id = scope.workload(request.id);
}

/** Rule for a field `application` with the name of an application, which must be in the scope. */
export function ownApplication(request: { application: string }, scope: Scope): void {
  scope.requireName("use application", request.application);
}

/** Returns an example of a name within a scope, for messages, such as "web" or "web-NAME". */
export function exampleName({ name }: Pick<Scope, "name">): string {
  return name.split(",")[0].replace("*", "NAME");
}

/** Returns the error for a request that exceeds a scope: `Cannot ACTION "OBJECT": with this token RULE`. */
export function denied(action: string, object: string, rule: string): RuntimeError {
  return cannot(`${action} "${object.slice(0, 128)}"`, "denied", `with this token ${rule}`);
}

/** Yields a message and all messages in it, at any depth. */
export function* allMessages(message: Message, schema: DescMessage): Generator<Message> {
  yield message;
  for (const field of schema.fields.filter((each) => isFieldSet(message, each))) {
    for (const inner of messagesIn(message, field)) yield* allMessages(inner, field.message!);
  }
}

/** Returns the messages contained in a field. The field must be set. */
function messagesIn(message: Message, field: DescField): Message[] {
  if (field.message === undefined) return [];
  const values = message as unknown as Record<string, never>;
  if (field.oneof !== undefined) return [values[field.oneof.localName]["value"]];
  const value = values[field.localName];
  return field.fieldKind === "message" ? [value] : Object.values(value);
}
