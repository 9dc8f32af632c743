import { randomBytes, timingSafeEqual } from "node:crypto";
import { create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type ApiToken,
  ApiTokenSchema,
  type ScopeRules,
  ScopeRulesSchema,
  type TokenLimits,
  type TokenRecord,
  TokenRecordSchema,
  type UpdateTokenRequest,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { membersBelow, requireUpgraded, SCOPE_RULES_LEVEL } from "../../cluster/core/upgrades.ts";
import { NO_VERSION, type RecordListener, type RecordStore } from "../../cluster/records/records.ts";
import {
  MAX_SCOPES,
  rulesIn,
  rulesOfScope,
  SCOPE_PREFIX,
  scopeRecordKey,
  scopesOf,
  storedScopes,
} from "../../cluster/secrets/scope_records.ts";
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
import { changedRules, newRestriction, type RuleChange } from "./scope_rules.ts";
import {
  checkNewToken,
  checkOverlap,
  parseRights,
  RESERVED,
  type Rights,
  TOKEN_NAME,
} from "./token_rules.ts";
import { formatToken, parseToken } from "./token_text.ts";

const SECRET_BYTES = 32;

type Members = Pick<ClusterCore, "nodes" | "isMember" | "hasMajority">;

const ALONE: Members = { nodes: () => [], isMember: () => false, hasMajority: true };

export interface Credential {
  principal: Principal;
  hash: Uint8Array;
}

export interface NewToken extends Rights, RuleChange {
  name: string;
  role: string;
  /**
   * Names of the applications and workloads that the token gives access to; see `Scope`. If empty, the token
   * gives access to all of them.
   */
  scope: string;
  /** Whether the scope may overlap that of another token without being equal to it. */
  allowsOverlap?: boolean;
  /** Whether a token with the role `read` may also read logs. */
  readsLogs?: boolean;
  /** Lifetime of the token, in milliseconds; 0 if it never expires. */
  ttlMs: number;
  createdBy: string;
  /**
   * Fingerprint of the public key in the agents' self-signed API certificates, by which the token's user
   * verifies the server. See `pinOf`.
   */
  pin: string;
}

/** API tokens of the cluster, and the rules of their scopes. A token's record contains only a hash of the secret. */
export class ApiTokens {
  readonly #records: RecordStore;
  readonly #nowMs: () => number;
  readonly #core: Members;

  constructor(records: RecordStore, nowMs: () => number = Date.now, core: Members = ALONE) {
    this.#records = records;
    this.#nowMs = nowMs;
    this.#core = core;
  }

  /** Returns the principal that a token authenticates; undefined if the token is unknown, removed or expired. */
  readonly principalOf = (text: string): Principal | undefined => {
    const given = parseToken(text);
    const known = given && this.credentialOf(given.name);
    return given && known && timingSafeEqual(sha256(given.secret), known.hash) ? known.principal : undefined;
  };

  /** Returns the owner of a valid token, and the hash of its secret, which only the nodes know. */
  credentialOf(tokenName: string): Credential | undefined {
    const known = this.#read(tokenName);
    if (known?.token === undefined || storedHash(known).length !== HASH_BYTES) return undefined;
    const hash = storedHash(known);
    const { name, role, scope, domains, ports, images, managesData, readsLogs } = known.token;
    // Require the name inside the token's record to match the record's key. Otherwise a malicious agent could
    // make its own token impersonate another one, such as the administrator's token that stays valid when
    // that agent's node is revoked.
    if (name !== tokenName || RESERVED.includes(name)) return undefined;
    if (isExpired(known.token, this.#nowMs()) || !isRole(role)) return undefined;
    const logs = readsLogs ? { readsLogs } : {};
    if (scope === "") return { principal: { name, role, ...logs }, hash };
    const isSuspended = scope.split(",").every((pattern) =>
      scopesOf(this.#records, pattern, this.#nowMs()).some(({ isSuspended }) => isSuspended)
    );
    const principal = {
      name,
      role,
      scope,
      grants: { domains, ports, images },
      ...(managesData && { managesData }),
    };
    return {
      principal: isSuspended ? { ...principal, role: "read", isSuspended } : { ...principal, ...logs },
      hash,
    };
  }

  /** Calls `changed` whenever a token or a scope's record changes. Returns a function that removes the listener. */
  listen(changed: RecordListener): () => void {
    const removals = [TOKEN_PREFIX, SCOPE_PREFIX].map((prefix) => this.#records.listen(prefix, changed));
    return () => removals.forEach((remove) => remove());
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
    const { name, role, scope, readsLogs, ttlMs, createdBy, pin } = options;
    const action = `create token "${name.slice(0, 64)}"`;
    validated(action, () => checkNewToken(options));
    const rights = validated(action, () => parseRights(options));
    const before = this.#read(name)?.token;
    const isTaken = before !== undefined && !isExpired(before, this.#nowMs());
    if (isTaken) {
      throw cannot(action, "already-exists", "it exists already; choose another name, or remove it first");
    }
    if (before === undefined && this.#records.list(TOKEN_PREFIX).length >= MAX_API_TOKENS) {
      const reason = `the limit of ${MAX_API_TOKENS} tokens is reached; remove expired and unused ones`;
      throw cannot(`create token "${name}"`, "exhausted", reason);
    }
    if (scope !== "" && !options.allowsOverlap) {
      validated(action, () => checkOverlap(scope, this.#valid()));
      const purged = new UnfinishedPurges(this.#records).list().find((each) => scopesOverlap(each, scope));
      if (purged !== undefined) {
        const reason =
          `the purge of "${purged}" has not finished, so the token could read the former owner's data; ` +
          "repeat that purge, or confirm this with --allow-overlap";
        throw cannot(`create token "${name}"`, "precondition", reason);
      }
    }
    await this.#changeRules(scope, changeAtCreation(options, this.rulesOf(scope)), action);
    const secret = randomBytes(SECRET_BYTES).toString("base64url");
    const nowMs = this.#nowMs();
    const token = create(ApiTokenSchema, {
      name,
      role,
      scope,
      ...rights,
      readsLogs,
      limits: this.#copiedLimits(scope),
      createdBy,
      createdAtMs: BigInt(nowMs),
      expiresAtMs: BigInt(ttlMs === 0 ? 0 : nowMs + ttlMs),
    });
    await this.#write(token, sha256(secret));
    return formatToken({ name, secret, pin });
  }

  /** Changes the rights and rules that the request sets, and keeps the secret. Throws `not-found` or `invalid`. */
  async update(request: UpdateTokenRequest): Promise<{ token?: ApiToken; rules?: ScopeRules }> {
    const { name, scope, domains, ports, images, managesData } = request;
    const change = { ...request, privateRanges: request.privateRanges?.values };
    const changesRights = (domains ?? ports ?? images ?? managesData) !== undefined;
    if (scope !== "") {
      const action = `update the scope "${scope.slice(0, 64)}"`;
      if (name !== "" || changesRights) {
        throw cannot(
          action,
          "invalid",
          "domains, ports, images and --data belong to a token, so name either a token or a scope",
        );
      }
      if (this.rulesOf(scope) === undefined) {
        throw cannot(action, "not-found", 'it does not exist; "hypercore token list" shows the scopes');
      }
      await this.#changeRules(scope, change, action);
      return { rules: this.rulesOf(scope) };
    }
    const before = this.#read(name)?.token;
    if (before === undefined || isExpired(before, this.#nowMs())) {
      const isStored = this.#records.table.get(TOKEN_PREFIX + name)?.value !== undefined;
      const reason = before ? "it has expired" : isStored ? "it is quarantined" : "it does not exist";
      throw cannot(`update token "${name.slice(0, 64)}"`, "not-found", reason);
    }
    const rights = validated(`update token "${name}"`, () =>
      parseRights({
        ...before,
        domains: domains?.values ?? before.domains,
        ports: ports?.values ?? before.ports,
        images: images?.values ?? before.images,
        managesData: managesData ?? before.managesData,
      }));
    await this.#changeRules(before.scope, change, `update token "${name}"`);
    // The change of the rules may have rewritten the token.
    const current = this.#read(name);
    if (changesRights && current?.token) {
      await this.#write({ ...current.token, ...rights, name }, storedHash(current));
    }
    return { token: this.find(name), rules: this.rulesOf(before.scope) };
  }

  /** Returns all tokens without their secrets, ordered by name. */
  list(): ApiToken[] {
    return storedTokens(this.#records).map(this.#withLimits);
  }

  find(name: string): ApiToken | undefined {
    const token = RESERVED.includes(name) ? undefined : this.#read(name)?.token;
    return token && this.#withLimits(token);
  }

  rulesOf(scope: string): ScopeRules | undefined {
    return rulesOfScope(this.#records, scope, this.#nowMs());
  }

  /** Returns the scopes whose rules are not all in their record, because release 0.6.0 wrote their tokens. */
  unrecordedScopes(): ScopeRules[] {
    return storedScopes(this.#records, this.#nowMs()).filter((rules) => !this.#isRecorded(rules));
  }

  async recordRules(rules: ScopeRules): Promise<void> {
    if (this.#isRecorded(rules)) return;
    await this.#records.put(scopeRecordKey(rules.scope), toBinary(ScopeRulesSchema, rules));
  }

  /** Removes a token, even if it is quarantined. Its scope keeps its rules. Throws `not-found`. */
  async remove(name: string): Promise<void> {
    if (!TOKEN_NAME.test(name) || this.#records.table.get(TOKEN_PREFIX + name)?.value === undefined) {
      throw cannot(`remove token "${name.slice(0, 64)}"`, "not-found", "it does not exist");
    }
    const rules = this.rulesOf(this.find(name)?.scope ?? "");
    try {
      if (rules !== undefined) await this.recordRules(rules);
    } catch (error) {
      // A leaked token must be removable even if the records are full.
      if (!(error instanceof RuntimeError && error.code === "exhausted")) throw error;
    }
    await this.#records.remove(TOKEN_PREFIX + name);
  }

  /** Validates and stores a change of a scope's rules. A scope that does not exist yet gets the defaults. */
  async #changeRules(scope: string, change: RuleChange, action: string): Promise<void> {
    const before = this.rulesOf(scope);
    // A default that began only with the last node's upgrade would cut off running workloads without warning.
    const hasDefaults = scope !== "" && this.#isUpgraded();
    const base = before ??
      create(ScopeRulesSchema, {
        scope: scopeKey(scope),
        isContained: hasDefaults,
        hasDiskShare: hasDefaults,
      });
    const feature = newRestriction(change);
    if (feature !== undefined) requireUpgraded(this.#core, { action, feature, level: SCOPE_RULES_LEVEL });
    const rules = validated(action, () => changedRules(base, change));
    const isChanged = !equals(ScopeRulesSchema, rules, base);
    if (scope === "") {
      if (isChanged) {
        throw cannot(action, "invalid", "only a token with a scope is limited, contained or suspended");
      }
      return;
    }
    if (before === undefined && storedScopes(this.#records).length >= MAX_SCOPES) {
      const remedy = 'delete unused ones with "hypercore remove --purge --scope"';
      throw cannot(action, "exhausted", `the limit of ${MAX_SCOPES} scopes is reached; ${remedy}`);
    }
    if (before !== undefined && !isChanged) return;
    if (before !== undefined && !this.#core.hasMajority) {
      const reason =
        "this node reaches no majority of the cluster, and could undo a change of the scope's rules; use another node";
      throw cannot(action, "unavailable", reason);
    }
    await this.recordRules(rules);
    const limits = this.#isUpgraded() ? undefined : rules.limits;
    for (const token of storedTokens(this.#records)) {
      if ((token.limits ?? limits) === undefined || scopeKey(token.scope) !== rules.scope) continue;
      const record = this.#read(token.name);
      if (record !== undefined) await this.#write({ ...token, limits }, storedHash(record));
    }
  }

  #isRecorded(rules: ScopeRules): boolean {
    const stored = rulesIn(this.#records, this.#records.get(scopeRecordKey(rules.scope)));
    return stored !== undefined && equals(ScopeRulesSchema, stored, rules);
  }

  #isUpgraded(): boolean {
    return membersBelow(this.#core, SCOPE_RULES_LEVEL).length === 0;
  }

  /** Returns the limits that a token's record must have for the members that ignore the scope's record. */
  #copiedLimits(scope: string): TokenLimits | undefined {
    return this.#isUpgraded() ? undefined : this.rulesOf(scope)?.limits;
  }

  readonly #withLimits = (token: ApiToken): ApiToken => ({
    ...token,
    limits: this.rulesOf(token.scope)?.limits,
  });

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
    return storedTokens(this.#records).filter((token) => !isExpired(token, this.#nowMs()));
  }
}

const HASH_BYTES = 32;

/** Returns the change that a new token makes. Its zeros and empty values lift no rule of an existing scope. */
function changeAtCreation(options: NewToken, before: ScopeRules | undefined): RuleChange {
  if (before === undefined) return options;
  const { limits = {}, privateRanges, policy } = options;
  return {
    ...options,
    limits: Object.fromEntries(Object.entries(limits).filter(([, limit]) => limit !== 0 && limit !== 0n)),
    privateRanges: privateRanges?.length ? privateRanges : undefined,
    policy: policy || undefined,
  };
}

/** Returns the hash of a token's secret, from whichever field has it. */
function storedHash({ secretHash, limitedSecretHash }: TokenRecord): Uint8Array {
  return limitedSecretHash.length > 0 ? limitedSecretHash : secretHash;
}

/** Runs a validation, and converts its error to `invalid`. */
function validated<T>(action: string, validate: () => T): T {
  try {
    return validate();
  } catch (cause) {
    throw cannot(action, "invalid", reasonOf(cause), { cause });
  }
}
