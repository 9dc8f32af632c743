/** Reads the records of API tokens, which agent/api/tokens/ writes. */

import { fromBinary } from "@bufbuild/protobuf";
import { type ApiToken, TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import type { Records } from "../records/records.ts";

export const TOKEN_PREFIX = "api-token/";
/** Maximum number of API tokens in the cluster, including expired ones. Creating more is rejected. */
export const MAX_API_TOKENS = 10_000;

/** Returns all tokens that are not quarantined, including expired ones, ordered by name. */
export function storedTokens(records: Pick<Records, "list" | "read">): ApiToken[] {
  return records.list(TOKEN_PREFIX).flatMap((record) =>
    records.read(record, (value) => fromBinary(TokenRecordSchema, value))?.token ?? []
  );
}

export function isExpired({ expiresAtMs }: ApiToken, nowMs: number): boolean {
  return expiresAtMs !== 0n && Number(expiresAtMs) <= nowMs;
}
