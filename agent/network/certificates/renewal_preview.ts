import { create } from "@bufbuild/protobuf";
import { type Preview, PreviewSchema } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { ageText } from "../../../runtime/lib/wording/amounts.ts";
import type { DomainStatus } from "./domain_statuses.ts";

/**
 * Says what a request for a new certificate will do. `pausedUntilMs` is the end of the authority's rate limit,
 * in milliseconds since the epoch.
 */
export function renewalPreview(
  { name, problem, notAfterMs = 0n, renewsAtMs = 0n }: DomainStatus,
  { nowMs, pausedUntilMs }: { nowMs: number; pausedUntilMs: number },
): Preview {
  const timeUntil = (ms: bigint | number) => ageText(Number(ms) - nowMs);
  const notes = [`a new certificate for ${name} will be ordered`];
  const warnings: string[] = [];
  if (notAfterMs > nowMs) {
    notes.push(
      `the present certificate is valid for ${timeUntil(notAfterMs)}, and stays in use until it is replaced`,
    );
  }
  if (renewsAtMs > nowMs) {
    warnings.push(
      `the cluster would renew the certificate by itself in ${timeUntil(renewsAtMs)}. ` +
        "An extra order counts towards the rate limits of the certificate authority",
    );
  }
  if (pausedUntilMs > nowMs) {
    warnings.push(
      `a rate limit of the certificate authority delays the order by ${timeUntil(pausedUntilMs)}`,
    );
  }
  if (problem) warnings.push(`the order may fail like the last one: ${problem}`);
  return create(PreviewSchema, { notes, warnings });
}
