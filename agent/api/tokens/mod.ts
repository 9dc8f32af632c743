/**
 * Named API tokens, each with a role and optionally a scope. Tokens are stored as cluster records, so every
 * node accepts them. token_text.ts defines the token format. The local token in a node's data directory is
 * handled in ../token.ts.
 */

import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type ApiToken,
  ApiTokenSchema,
  type TokenRecord,
  TokenRecordSchema,
  TokenService,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { NO_VERSION, type RecordStore } from "../../cluster/records/records.ts";
import { changes, clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { clientName, type Grants, isRole, type Principal } from "../../rpc/principal.ts";
import { isScope, parseGrants } from "../scope.ts";
import { ApiKey } from "../tls/own_certificate.ts";
import { formatToken, parseToken } from "./token_text.ts";

const PREFIX = "api-token/";
const SECRET_BYTES = 32;
const NAME = /^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$/;
/** Reserved token names. The audit log uses them for clients without a named token. */
const RESERVED = ["local", "anyone"];
/** Maximum lifetime of a token, in milliseconds. */
export const MAX_TOKEN_TTL_MS = 10 * 365 * 86_400_000;

/** The cluster's API tokens, and the TLS key whose hash the tokens contain as a pin. */
export interface Tokens extends Feature {
  tokens: ApiTokens;
  key: ApiKey;
}

/** Opens the store of API tokens and the `TokenService`. */
export function openTokens(records: RecordStore): Tokens {
  const tokens = new ApiTokens(records);
  const key = new ApiKey(records);
  return {
    tokens,
    key,
    clientApis: [clientApi(TokenService, {
      methods: tokenService(tokens, key),
      access: {
        create: {
          ...changes("admin", "name", "role", "scope", "domains", "ports", "images", "managesData"),
          isOverridable: true,
          stores: "create the token",
        },
        list: { role: "admin" },
        remove: { ...changes("admin", "name"), isOverridable: true },
        replaceKey: changes("admin"),
      },
    })],
    recordKinds: {
      // Count an API token as exposed to a revoked node. Only its hash is stored, but the node can have seen
      // the token itself, because clients send it with each request.
      "api-token": ({ name, value }) => {
        const { role, scope, createdBy } = fromBinary(TokenRecordSchema, value).token!;
        const detail = `role ${role}${scope && `, scope ${scope}`}, created by ${createdBy}`;
        return { detail, remedy: `${commandLine`hypercore token remove ${name}`}, and token create` };
      },
      "certificate/api-key": () => ({ remedy: "hypercore token replace-key" }),
    },
  };
}

export interface NewToken extends Partial<Grants> {
  name: string;
  role: string;
  /**
   * Names of the applications and workloads that the token gives access to; see `Scope`. If empty, the token
   * gives access to all of them.
   */
  scope: string;
  /** See {@linkcode Principal.managesData}. */
  managesData?: boolean;
  /** Lifetime of the token, in milliseconds; 0 if it never expires. */
  ttlMs: number;
  createdBy: string;
  /**
   * Fingerprint of the public key in the agents' self-signed API certificates, by which the token's user
   * verifies the server. See `pinOf`.
   */
  pin: string;
}

/** API tokens of the cluster. A token's record contains only a hash of the secret. */
export class ApiTokens {
  readonly #records: Pick<RecordStore, "table" | "get" | "list" | "put" | "remove" | "listen">;
  readonly #nowMs: () => number;

  constructor(
    records: Pick<RecordStore, "table" | "get" | "list" | "put" | "remove" | "listen">,
    nowMs = Date.now,
  ) {
    this.#records = records;
    this.#nowMs = nowMs;
  }

  /** Returns the principal that a token authenticates; undefined if the token is unknown, removed or expired. */
  readonly principalOf = (text: string): Principal | undefined => {
    const given = parseToken(text);
    const known = given && this.#read(given.name);
    if (known?.token === undefined || known.secretHash.length !== HASH_BYTES) return undefined;
    const { name, role, scope, domains, ports, images, managesData } = known.token;
    // Require the name inside the token's record to match the record's key. Otherwise a malicious agent could
    // make its own token impersonate another one, such as the administrator's token that stays valid when
    // that agent's node is revoked.
    if (name !== given!.name || RESERVED.includes(name)) return undefined;
    const isSame = timingSafeEqual(hashOf(given!.secret), known.secretHash);
    if (!isSame || this.#isExpired(known.token) || !isRole(role)) return undefined;
    if (scope === "") return { name, role };
    return { name, role, scope, grants: { domains, ports, images }, ...(managesData && { managesData }) };
  };

  /** Calls `changed` whenever a token is created, replaced or removed. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#records.listen(PREFIX, changed);
  }

  /**
   * Reports whether a token is quarantined: it would be valid, except that the node that created it has been
   * revoked.
   */
  readonly isQuarantined = (text: string): boolean => {
    const given = parseToken(text);
    if (given === undefined || this.#records.get(PREFIX + given.name) !== undefined) return false;
    const value = this.#records.table.get(PREFIX + given.name)?.value;
    const { secretHash } = fromBinary(TokenRecordSchema, value ?? new Uint8Array());
    return secretHash.length === HASH_BYTES && timingSafeEqual(hashOf(given.secret), secretHash);
  };

  /**
   * Creates a token and returns its text. Throws `invalid` for invalid properties, and `already-exists` if an unexpired token has
   * the same name.
   */
  async create(options: NewToken): Promise<string> {
    checkNewToken(options);
    const grants = grantsOf(options);
    const { name, role, scope, managesData, ttlMs, createdBy, pin } = options;
    const before = this.#read(name)?.token;
    const isTaken = before !== undefined && !this.#isExpired(before);
    if (isTaken) throw new RuntimeError("already-exists", `Cannot create token "${name}": it exists already`);
    const secret = randomBytes(SECRET_BYTES).toString("base64url");
    const nowMs = this.#nowMs();
    const record = create(TokenRecordSchema, {
      token: create(ApiTokenSchema, {
        name,
        role,
        scope,
        ...grants,
        managesData,
        createdBy,
        createdAtMs: BigInt(nowMs),
        expiresAtMs: BigInt(ttlMs === 0 ? 0 : nowMs + ttlMs),
      }),
      secretHash: hashOf(secret),
    });
    const replaces = this.#records.get(PREFIX + name)?.version ?? NO_VERSION;
    await this.#records.put(PREFIX + name, toBinary(TokenRecordSchema, record), { replaces });
    return formatToken({ name, secret, pin });
  }

  /** Returns all tokens without their secrets, ordered by name. */
  list(): ApiToken[] {
    return this.#records.list(PREFIX).flatMap(({ key }) => this.#read(key.slice(PREFIX.length))?.token ?? []);
  }

  /** Removes a token, even if it is quarantined. Throws `not-found`. */
  async remove(name: string): Promise<void> {
    if (!NAME.test(name) || this.#records.table.get(PREFIX + name)?.value === undefined) {
      throw new RuntimeError("not-found", `Cannot remove token "${name.slice(0, 64)}": it does not exist`);
    }
    await this.#records.remove(PREFIX + name);
  }

  #read(name: string): TokenRecord | undefined {
    const value = this.#records.get(PREFIX + name)?.value;
    return value === undefined ? undefined : fromBinary(TokenRecordSchema, value);
  }

  #isExpired({ expiresAtMs }: ApiToken): boolean {
    return expiresAtMs !== 0n && Number(expiresAtMs) <= this.#nowMs();
  }
}

const HASH_BYTES = 32;

function hashOf(secret: string): Uint8Array<ArrayBuffer> {
  return new Uint8Array(createHash("sha256").update(secret).digest());
}

function checkNewToken({ name, role, scope, ttlMs }: NewToken): void {
  const refuse = (reason: string) => {
    throw new RuntimeError("invalid", `Cannot create token "${name.slice(0, 64)}": ${reason}`);
  };
  if (!NAME.test(name)) {
    refuse("a name has 1 to 64 letters, digits and . _ @ -, and starts with a letter or digit");
  }
  if (RESERVED.includes(name)) refuse("this name is reserved");
  if (!isRole(role)) refuse(`unknown role "${role.slice(0, 40)}"; use read, operate or admin`);
  if (scope !== "" && !isScope(scope)) {
    refuse(
      `"${
        scope.slice(0, 64)
      }" is not a valid scope; use a name such as shop, a pattern such as 'shop-*', or both with a comma`,
    );
  }
  if (scope !== "" && role === "admin") refuse("an admin cannot be limited to workloads");
  if (ttlMs > MAX_TOKEN_TTL_MS) refuse(`it must expire within ${MAX_TOKEN_TTL_MS / 86_400_000} days`);
}

/** Returns the domains, ports and images of a new token. Throws `invalid`. */
function grantsOf(token: NewToken): Grants {
  try {
    const grants = parseGrants(token);
    if (token.scope !== "" || Object.values(grants).flat().length === 0) return grants;
    throw new Error("only a token with a scope is limited to domains, ports and images");
  } catch (cause) {
    throw new RuntimeError("invalid", `Cannot create token "${token.name}": ${reasonOf(cause)}`, { cause });
  }
}

/** Returns the service that creates, lists and removes API tokens. */
function tokenService(
  tokens: Pick<ApiTokens, "create" | "list" | "remove">,
  key: Pick<ApiKey, "pin" | "replace">,
): ServiceImpl<typeof TokenService> {
  return {
    async create(request, context) {
      const createdBy = clientName(context) ?? "";
      const pin = await key.pin();
      return { token: await tokens.create({ ...request, ttlMs: Number(request.ttlMs), createdBy, pin }) };
    },
    list: () => ({ tokens: tokens.list() }),
    async remove({ name }) {
      await tokens.remove(name);
      return {};
    },
    async replaceKey() {
      await key.replace();
      return { pin: await key.pin() };
    },
  };
}
