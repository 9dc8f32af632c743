import type { ServiceImpl } from "@connectrpc/connect";
import type { CertificateService } from "../../proto/gen/hypercore/v1/certificate_pb.ts";
import type { DomainStatus } from "./domain_statuses.ts";

/**
 * Returns the API service that lists and renews the TLS certificates of domains. All nodes return the same list, without private
 * keys.
 */
export function certificateService(
  certificates: {
    statuses: () => DomainStatus[];
    renew: (name: string) => Promise<void>;
    replaceKey: () => Promise<{ account: string; refusal: string }>;
  },
): ServiceImpl<typeof CertificateService> {
  return {
    list: () => ({ domains: certificates.statuses() }),
    replaceKey: () => certificates.replaceKey(),
    async renew({ name }) {
      await certificates.renew(name.toLowerCase());
      return {};
    },
  };
}
