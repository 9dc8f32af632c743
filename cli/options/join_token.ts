import { JOIN_TOKEN_VARIABLE, parseJoinToken } from "../../agent/cluster/members/join_token.ts";
import { UsageError } from "../exit.ts";

/**
 * Returns the token in {@linkcode JOIN_TOKEN_VARIABLE}, or undefined if the variable is unset or empty.
 * Throws {@linkcode UsageError}, whose message never contains the variable's value.
 */
export function joinTokenIn(environment: Readonly<Record<string, string>>): string | undefined {
  const token = environment[JOIN_TOKEN_VARIABLE]?.trim();
  if (!token) return undefined;
  try {
    parseJoinToken(token);
    return token;
  } catch (cause) {
    throw new UsageError(
      `${JOIN_TOKEN_VARIABLE}: this is not a join token; set it to the part before the "@" ` +
        'of the value that "hypercore node join-token create" prints',
      { cause },
    );
  }
}
