import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { PolicyFile } from "./convert.ts";

/**
 * Returns the first key of a policy whose evaluation would reveal the names, images, labels or resources of
 * other workloads. Throws `invalid` if the text is not valid JSON.
 */
export function keyAboutOthers(policyJson: string): string | undefined {
  let file: Partial<PolicyFile> | null;
  try {
    file = JSON.parse(policyJson);
  } catch (cause) {
    throw new RuntimeError("invalid", "Cannot accept policy_json: it is not valid JSON", { cause });
  }
  const keys = ["beside", "not_beside", "prefer_beside", "prefer_not_beside", "spread"] as const;
  return keys.find((key) => file?.rules?.[key] !== undefined) ??
    (file?.permissions?.quotas === undefined ? undefined : "quotas");
}
