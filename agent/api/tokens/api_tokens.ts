import { randomBytes, timingSafeEqual } from "node:crypto";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type ApiToken,
  ApiTokenSchema,
  type TokenRecord,
  TokenRecordSchema,
  type UpdateTokenRequest,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { NO_VERSION, type RecordStore } from "../../cluster/records/records.ts";
import {
  isExpired,
  MAX_API_TOKENS,
  storedTokens,
  TOKEN_PREFIX,
} from "../../cluster/secrets/token_records.ts";
import { UnfinishedPurges } from "../../operations/purge/unfinished_purges.ts";
import { isRole, type Principal } from "../../rpc/principal.ts";
import { scopeKey, scopesOverlap } from "../../spec/scope_names.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import {
  checkNewToken,
  checkOverlap,
  type Limits,
  parseRights,
  RESERVED,
  type Rights,
  TOKEN_NAME,
} from "./token_rules.ts";
import { formatToken, parseToken } from "./token_text.ts";

const SECRET_BYTES = 32;

type TokenRecords = Pick<RecordStore, "table" | "get" | "list" | "read" | "put" | "remove" | "listen">;

export interface NewToken extends Rights {
  name: string;
  role: string;
  /**
   * Names of the applications and workloads that the token gives access to; see `Scope`. If empty, the token
   * gives access to all of them.
   */
  scope: string;
  /** Whether the scope may overlap that of another token without being equal to it. */
  allowsOverlap?: boolean;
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
  readonly #records: TokenRecords;
  readonly #nowMs: () => number;

  constructor(
    records: TokenRecords,
    nowMs = Date.now,
  ) {
    this.#records = records;
    this.#nowMs = nowMs;
  }

  /** Returns the principal that a token authenticates; undefined if the token is unknown, removed or expired. */
  readonly principalOf = (text: string): Principal | undefined => {
    const given = parseToken(text);
    const known = given && this.#read(given.name);
    if (known?.token === undefined || storedHash(known).length !== HASH_BYTES) return undefined;
    const { name, role, scope, domains, ports, images, managesData } = known.token;
    // Require the name inside the token's record to match the record's key. Otherwise a malicious agent could
    // make its own token impersonate another one, such as the administrator's token that stays valid when
    // that agent's node is revoked.
    if (name !== given!.name || RESERVED.includes(name)) return undefined;
    const isSame = timingSafeEqual(sha256(given!.secret), storedHash(known));
    if (!isSame || isExpired(known.token, this.#nowMs()) || !isRole(role)) return undefined;
    if (scope === "") return { name, role };
    return { name, role, scope, grants: { domains, ports, images }, ...(managesData && { managesData }) };
  };

  /** Calls `changed` whenever a token is created, replaced or removed. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#records.listen(TOKEN_PREFIX, changed);
  }

  /**
   * Reports whether a token is quarantined: it would be valid, except that the node that created it has been
   * revoked.
   */
  readonly isQuarantined = (text: string): boolean => {
    const given = parseToken(text);
    if (given === undefined || this.#records.get(TOKEN_PREFIX + given.name) !== undefined) return false;
    const value = this.#records.table.get(TOKEN_PREFIX + given.name)?.value;
    const secretHash = storedHash(fromBinary(TokenRecordSchema, value ?? new Uint8Array()));
    return secretHash.length === HASH_BYTES && timingSafeEqual(sha256(given.secret), secretHash);
  };

  /**
   * Creates a token and returns its text. Throws `invalid` for invalid properties, and `already-exists` if an unexpired token has
   * the same name.
   */
  async create(options: NewToken): Promise<string> {
    const { name, role, scope, ttlMs, createdBy, pin } = options;
    validated("create", name, () => checkNewToken(options));
    const rights = validated("create", name, () => parseRights(options));
    const before = this.#read(name)?.token;
    const isTaken = before !== undefined && !isExpired(before, this.#nowMs());
    if (isTaken) throw cannot(`create token "${name}"`, "already-exists", "it exists already");
    if (before === undefined && this.#records.list(TOKEN_PREFIX).length >= MAX_API_TOKENS) {
      const reason = `the limit of ${MAX_API_TOKENS} tokens is reached; remove expired and unused ones`;
      throw cannot(`create token "${name}"`, "exhausted", reason);
    }
    if (scope !== "" && !options.allowsOverlap) {
      validated("create", name, () => checkOverlap(scope, this.#valid()));
      const purged = new UnfinishedPurges(this.#records).list().find((each) => scopesOverlap(each, scope));
      if (purged !== undefined) {
        const reason =
          `the purge of "${purged}" has not finished, so the token could read the former owner's data; ` +
          "repeat that purge, or confirm this with --allow-overlap";
        throw cannot(`create token "${name}"`, "precondition", reason);
      }
    }
    const secret = randomBytes(SECRET_BYTES).toString("base64url");
    const nowMs = this.#nowMs();
    const token = create(ApiTokenSchema, {
      name,
      role,
      scope,
      ...rights,
      createdBy,
      createdAtMs: BigInt(nowMs),
      expiresAtMs: BigInt(ttlMs === 0 ? 0 : nowMs + ttlMs),
    });
    await this.#write(token, sha256(secret));
    return formatToken({ name, secret, pin });
  }

  /** Changes the rights that the request sets, and keeps the secret. Throws `not-found` or `invalid`. */
  async update({ name, domains, ports, images, managesData, limits }: UpdateTokenRequest): Promise<ApiToken> {
    const record = this.#read(name);
    const before = record?.token;
    if (before === undefined || isExpired(before, this.#nowMs())) {
      const isStored = this.#records.table.get(TOKEN_PREFIX + name)?.value !== undefined;
      const reason = before ? "it has expired" : isStored ? "it is quarantined" : "it does not exist";
      throw cannot(`update token "${name.slice(0, 64)}"`, "not-found", reason);
    }
    const rights = validated("update", name, () =>
      parseRights({
        ...before,
        domains: domains?.values ?? before.domains,
        ports: ports?.values ?? before.ports,
        images: images?.values ?? before.images,
        managesData: managesData ?? before.managesData,
        limits: {
          cpus: limits?.cpus ?? before.limits?.cpus,
          memoryBytes: limits?.memoryBytes ?? before.limits?.memoryBytes,
          replicas: limits?.replicas ?? before.limits?.replicas,
        },
      }));
    const token = { ...before, ...rights, name };
    await this.#write(token, storedHash(record!));
    return token;
  }

  /** Returns all tokens without their secrets, ordered by name. */
  list(): ApiToken[] {
    return storedTokens(this.#records);
  }

  find(name: string): ApiToken | undefined {
    return RESERVED.includes(name) ? undefined : this.#read(name)?.token;
  }

  /** Returns the lowest limits of the valid tokens that have this scope. */
  limitsOf(scope: string): Limits {
    const same = this.#valid().filter((each) => each.limits && scopeKey(each.scope) === scopeKey(scope));
    const lowest = <Key extends keyof Limits>(key: Key): Limits[Key] =>
      same.map(({ limits }) => limits![key]).filter(Boolean).sort((a, b) => Number(a) - Number(b)).at(0);
    return { cpus: lowest("cpus"), memoryBytes: lowest("memoryBytes"), replicas: lowest("replicas") };
  }

  /** Removes a token, even if it is quarantined. Throws `not-found`. */
  async remove(name: string): Promise<void> {
    if (!TOKEN_NAME.test(name) || this.#records.table.get(TOKEN_PREFIX + name)?.value === undefined) {
      throw cannot(`remove token "${name.slice(0, 64)}"`, "not-found", "it does not exist");
    }
    await this.#records.remove(TOKEN_PREFIX + name);
  }

  #read(name: string): TokenRecord | undefined {
    const value = this.#records.get(TOKEN_PREFIX + name)?.value;
    return value === undefined ? undefined : fromBinary(TokenRecordSchema, value);
  }

  async #write(token: ApiToken, hash: Uint8Array): Promise<void> {
    const field = token.limits === undefined ? "secretHash" : "limitedSecretHash";
    const record = create(TokenRecordSchema, { token, [field]: hash });
    const key: RecordKey = `${TOKEN_PREFIX}${token.name}`;
    const replaces = this.#records.get(key)?.version ?? NO_VERSION;
    await this.#records.put(key, toBinary(TokenRecordSchema, record), { replaces });
  }

  #valid(): ApiToken[] {
    return this.list().filter((token) => !isExpired(token, this.#nowMs()));
  }
}

const HASH_BYTES = 32;

/** Returns the hash of a token's secret, from whichever field has it. */
function storedHash({ secretHash, limitedSecretHash }: TokenRecord): Uint8Array {
  return limitedSecretHash.length > 0 ? limitedSecretHash : secretHash;
}

/** Runs a validation, and converts its error to `invalid`. */
function validated<T>(action: string, name: string, validate: () => T): T {
  try {
    return validate();
  } catch (cause) {
    throw cannot(`${action} token "${name.slice(0, 64)}"`, "invalid", reasonOf(cause), { cause });
  }
}
