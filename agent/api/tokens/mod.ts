/**
 * Named API tokens, each with a role and optionally a scope. Tokens are stored as cluster records, so every
 * node accepts them. token_text.ts defines the token format. The local token in a node's data directory is
 * handled in ../token.ts.
 */

import { fromBinary } from "@bufbuild/protobuf";
import {
  ScopeRulesSchema,
  ShowTokenRequestSchema,
  TokenRecordSchema,
  TokenService,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { changes, clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { rules } from "../../rpc/scope.ts";
import { ApiKey } from "../tls/own_certificate.ts";
import { ApiTokens } from "./api_tokens.ts";
import { recordScopes, tokenService, type TokenServiceOptions } from "./service.ts";

export { ApiTokens };

/** The fields of a request that set a token's rights, for the audit log. */
const RIGHTS = [
  "domains",
  "ports",
  "images",
  "managesData",
  "limits",
  "isContained",
  "privateRanges",
  "isSuspended",
  "policy",
];
/** How often to look for scopes without a record, in milliseconds. */
const RECORD_SCOPES_MS = 30_000;

/** The cluster's API tokens, and the TLS key whose hash the tokens contain as a pin. */
export interface Tokens extends Feature {
  tokens: ApiTokens;
  key: ApiKey;
}

/** Opens the store of API tokens and the `TokenService`. */
export function openTokens(
  options: Omit<TokenServiceOptions, "tokens" | "key"> & { log: Log },
): Tokens {
  const { cluster, cluster: { records, core, signal }, log } = options;
  const tokens = new ApiTokens(records, Date.now, core);
  const key = new ApiKey(records);
  return {
    tokens,
    key,
    start() {
      const onError = onFailure(log).warn("cannot store the rules of a scope");
      repeat(() => recordScopes({ tokens, cluster }), {
        everyMs: RECORD_SCOPES_MS,
        startsNow: true,
        onError,
        signal,
      });
    },
    clientApis: [clientApi(TokenService, {
      methods: tokenService({ ...options, tokens, key }),
      access: {
        create: {
          ...changes("admin", "name", "role", "scope", "allowsOverlap", "readsLogs", ...RIGHTS),
          isOverridable: true,
          stores: "create the token",
        },
        update: changes("admin", "name", "scope", ...RIGHTS),
        show: { role: "read", scope: "any" },
        list: { role: "admin" },
        remove: { ...changes("admin", "name"), isOverridable: true },
        replaceKey: changes("admin"),
      },
      fields: [rules(ShowTokenRequestSchema, {})],
    })],
    recordKinds: {
      // Count an API token as exposed to a revoked node. Only its hash is stored, but the node can have seen
      // the token itself, because clients send it with each request.
      "api-token": ({ name, value }) => {
        const { role, scope, createdBy } = fromBinary(TokenRecordSchema, value).token!;
        const detail = `role ${role}${scope && `, scope ${scope}`}, created by ${createdBy}`;
        return { detail, remedy: `${commandLine`hypercore token remove ${name}`}, and token create` };
      },
      "scope": ({ value }) => ({ detail: `rules of the scope ${fromBinary(ScopeRulesSchema, value).scope}` }),
      "certificate/api-key": () => ({ remedy: "hypercore token replace-key" }),
    },
  };
}
