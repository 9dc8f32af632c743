/**
 * Named API tokens, each with a role and optionally a scope. Tokens are stored as cluster records, so every
 * node accepts them. token_text.ts defines the token format. The local token in a node's data directory is
 * handled in ../token.ts.
 */

import { fromBinary } from "@bufbuild/protobuf";
import {
  ShowTokenRequestSchema,
  TokenRecordSchema,
  TokenService,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { changes, clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { rules } from "../../rpc/scope.ts";
import { ApiKey } from "../tls/own_certificate.ts";
import { ApiTokens } from "./api_tokens.ts";
import { tokenService, type TokenServiceOptions } from "./service.ts";

export { ApiTokens };

/** The fields of a request that set a token's rights, for the audit log. */
const RIGHTS = ["domains", "ports", "images", "managesData", "limits"];

/** The cluster's API tokens, and the TLS key whose hash the tokens contain as a pin. */
export interface Tokens extends Feature {
  tokens: ApiTokens;
  key: ApiKey;
}

/** Opens the store of API tokens and the `TokenService`. */
export function openTokens(options: Pick<TokenServiceOptions, "cluster" | "limits" | "apis">): Tokens {
  const { records } = options.cluster;
  const tokens = new ApiTokens(records);
  const key = new ApiKey(records);
  return {
    tokens,
    key,
    clientApis: [clientApi(TokenService, {
      methods: tokenService({ ...options, tokens, key }),
      access: {
        create: {
          ...changes("admin", "name", "role", "scope", "allowsOverlap", ...RIGHTS),
          isOverridable: true,
          stores: "create the token",
        },
        update: changes("admin", "name", ...RIGHTS),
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
      "certificate/api-key": () => ({ remedy: "hypercore token replace-key" }),
    },
  };
}
