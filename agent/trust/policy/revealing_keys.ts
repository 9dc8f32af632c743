import { cannot } from "../../../runtime/lib/errors.ts";
import type { PolicyFile } from "./convert.ts";
import type { Policy } from "./policy.ts";

/**
 * Returns the first of a request's labels that a policy compares with the labels of other workloads. The
 * policy's verdict then tells whether another workload has the same value.
 */
export function comparedLabel(
  policy: Policy | undefined,
  labels: Readonly<Record<string, string>>,
): string | undefined {
  if (policy === undefined) return undefined;
  const { rules: { beside, notBeside, preferBeside, preferNotBeside, spread }, permissions } = policy;
  const selectors = [
    ...beside,
    ...notBeside,
    ...preferBeside,
    ...preferNotBeside,
    ...spread.map(({ among }) => among),
  ];
  const compared = [
    ...permissions.quotas.map(({ label }) => label),
    ...selectors.flatMap((selector) => selector?.sameLabels ?? []),
  ];
  return compared.find((name) => Object.hasOwn(labels, name)) ?? comparedLabel(policy.advisory, labels);
}

/**
 * Returns the first key of a policy whose evaluation would reveal the names, images, labels or resources of
 * other workloads. Throws `invalid` if the text is not valid JSON.
 */
export function keyAboutOthers(policyJson: string): string | undefined {
  let file: Partial<PolicyFile> | null;
  try {
    file = JSON.parse(policyJson);
  } catch (cause) {
    throw cannot("accept policy_json", "invalid", "it is not valid JSON", { cause });
  }
  const keys = ["beside", "not_beside", "prefer_beside", "prefer_not_beside", "spread"] as const;
  return keys.find((key) => file?.rules?.[key] !== undefined) ??
    (file?.permissions?.quotas === undefined ? undefined : "quotas");
}
