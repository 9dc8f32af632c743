import type { MessageInitShape } from "@bufbuild/protobuf";
import type { DomainStatusSchema } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import type { CertificateRecords } from "./certificate_records.ts";
import { renewalTime } from "./renewal_time.ts";

/** State of a domain's certificate, as returned by the API. */
export type DomainStatus = MessageInitShape<typeof DomainStatusSchema>;

/** Returns the state of all domains that need or have certificates, ordered by name. */
export function domainStatuses(
  records: Pick<CertificateRecords, "certificates" | "orders">,
  { domains, renewsAtMs }: {
    /** Domains of workloads. */
    domains: ReadonlySet<string>;
    /**
     * Returns when a certificate will be renewed, in milliseconds since the epoch. Returns undefined on a node that orders no
     * certificates; the renewal time is then estimated from the certificate's lifetime.
     */
    renewsAtMs: (domain: string) => number | undefined;
  },
): DomainStatus[] {
  const certificates = new Map(records.certificates().map((certificate) => [certificate.name, certificate]));
  const orders = records.orders();
  return [...domains.union(certificates)].sort().map((name) => {
    const certificate = certificates.get(name);
    const order = orders.get(name);
    return {
      name,
      used: domains.has(name),
      problem: order?.problem ?? "",
      nextAttemptMs: order?.nextAttemptMs ?? 0n,
      ...(certificate && {
        issuer: certificate.issuer,
        notBeforeMs: BigInt(certificate.notBeforeMs),
        notAfterMs: BigInt(certificate.notAfterMs),
        renewsAtMs: BigInt(Math.round(renewsAtMs(name) || renewalTime(certificate))),
      }),
    };
  });
}
