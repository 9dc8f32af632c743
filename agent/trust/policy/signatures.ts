import { cannot } from "../../../runtime/lib/errors.ts";
import type { SignatureResult, SignatureRule } from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { parseImageName } from "../../../runtime/image/reference.ts";
import { repositoryPattern } from "./pattern.ts";
import type { PolicyObservation } from "./observation.ts";
import type { Policy } from "./policy.ts";

const RULE = "permissions.required_signatures";

/** Logger and metrics callback for the results of signature checks. */
export interface SignatureReports {
  log: Log;
  observe?: (observation: PolicyObservation) => void;
}

/**
 * Returns the signature requirements of a policy for an image. Each entry contains public keys (PEM) by name; the image must be
 * signed with at least one key of every entry.
 */
export function requiredKeys({ permissions }: Policy, image: string): Readonly<Record<string, string>>[] {
  const reference = permissions.requiredSignatures.length > 0 ? parseImageName(image) : undefined;
  if (reference === undefined) return [];
  return permissions.requiredSignatures.filter((required) =>
    repositoryPattern(required.image, { anySpelling: true })(reference)
  )
    .map(({ keys }) => keys);
}

/**
 * Returns the rules about which keys must have signed an image. They come from `policy` and from its advisory
 * policies, which only report violations.
 */
export function requiredSignatures(
  policy: Policy,
  image: string,
  reports: SignatureReports,
): SignatureRule[] {
  const { advisory } = policy;
  return [
    ...requiredKeys(policy, image).map((keys) => new RequiredSignature(keys, policy, reports)),
    ...advisory === undefined ? [] : requiredSignatures(advisory, image, reports),
  ];
}

/** Signature rule of one policy: an image must be signed with at least one of the given keys. */
class RequiredSignature implements SignatureRule {
  readonly #policy: Pick<Policy, "name" | "mode">;
  readonly #reports: SignatureReports;

  constructor(
    readonly keys: Readonly<Record<string, string>>,
    policy: Pick<Policy, "name" | "mode">,
    reports: SignatureReports,
  ) {
    this.#policy = policy;
    this.#reports = reports;
  }

  /**
   * Logs the result of a signature check. If the policy is enforcing, throws `not-found` for a missing or invalid signature, and
   * `unavailable` if the registry did not respond.
   */
  judge(result: SignatureResult): void {
    const { image, digest } = result;
    const { name: policy, mode } = this.#policy;
    const { log, observe } = this.#reports;
    if ("key" in result) {
      return log.info("image signature verified", { image, digest, key: result.key, policy });
    }
    const keys = Object.keys(this.keys).map((name) => `"${name}"`).join(" or ");
    const reason = `image "${image}" (${digest}) has no valid signature by ${keys}: ${result.reason}`;
    observe?.({ kind: "violation", rule: RULE, mode });
    if (mode === "permissive") return log.warn("policy violated", { policy, rule: RULE, reason });
    log.info("a policy rejected a workload", { policy, reason });
    const why = `policy "${policy}" rejects it: ${RULE}: ${reason}`;
    throw cannot("admit the workload", result.isUnknown ? "unavailable" : "not-found", why);
  }
}
