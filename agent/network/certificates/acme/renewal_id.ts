import { Buffer } from "node:buffer";
import { X509Certificate } from "node:crypto";
import { AsnConvert } from "@peculiar/asn1-schema";
import { AuthorityKeyIdentifier, Certificate, id_ce_authorityKeyIdentifier } from "@peculiar/asn1-x509";

/**
 * Returns a certificate's ARI identifier (RFC 9773 §4.1), which is part of the URL of its renewal information. Returns undefined if
 * the certificate has no authority key identifier. `chain` is PEM.
 */
export function renewalId(chain: string): string | undefined {
  const { tbsCertificate } = AsnConvert.parse(new Uint8Array(new X509Certificate(chain).raw), Certificate);
  const extension = tbsCertificate.extensions?.find(({ extnID }) => extnID === id_ce_authorityKeyIdentifier);
  const key = extension && AsnConvert.parse(extension.extnValue, AuthorityKeyIdentifier).keyIdentifier;
  if (key === undefined) return undefined;
  return [key.buffer, tbsCertificate.serialNumber].map((each) => Buffer.from(each).toString("base64url"))
    .join(".");
}
