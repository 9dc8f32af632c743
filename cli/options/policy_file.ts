import type { ParsedPolicy } from "../../agent/trust/policy/parse.ts";
import type { Io } from "../io.ts";
import { orUsageError } from "../parse/values.ts";

/** Request fields for the value of `--policy`: the name of a policy on the agent, or the content of a policy file. */
export interface RequestPolicy {
  policy: string;
  policyJson: string;
}

/**
 * Resolves the value of `--policy`. A value that contains a `/` or ends with `.json` is the path of a policy file. Any other value
 * is the name of a policy on the agent. Throws {@linkcode UsageError} with line and key for an invalid file.
 */
export async function readPolicy(given: string | undefined, io: Io): Promise<RequestPolicy> {
  if (given === undefined) return { policy: "", policyJson: "" };
  if (!given.includes("/") && !given.endsWith(".json")) return { policy: given, policyJson: "" };
  const { text } = await parsePolicyFile(given, io);
  return { policy: "", policyJson: text };
}

/** Parses a policy file. Throws {@linkcode UsageError} with line and key. */
export async function parsePolicyFile(path: string, io: Io): Promise<ParsedPolicy> {
  const { PolicyParser } = await import("../../agent/trust/policy/parse.ts");
  const text = orUsageError(() => io.readTextFile(path), `Cannot use policy "${path}"`);
  return orUsageError(() => new PolicyParser().parseFile(text, path));
}
