import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey, sign } from "node:crypto";
import { Attributes, CertificationRequest, CertificationRequestInfo } from "@peculiar/asn1-csr";
import { AsnConvert, OctetString } from "@peculiar/asn1-schema";
import {
  AlgorithmIdentifier,
  Attribute,
  Extension,
  Extensions,
  GeneralName,
  Name,
  SubjectAlternativeName,
  SubjectPublicKeyInfo,
} from "@peculiar/asn1-x509";

const OID = {
  extensionRequest: "1.2.840.113549.1.9.14",
  subjectAlternativeName: "2.5.29.17",
  ecdsaWithSha256: "1.2.840.10045.4.3.2",
} as const;

/**
 * Returns a certificate signing request (PKCS#10, RFC 2986) for a domain, DER-encoded. `der` is the domain's private key (ECDSA
 * P-256) as PKCS#8 in DER.
 */
export function certificateRequest(name: string, der: Uint8Array): Uint8Array {
  const key = createPrivateKey({ key: Buffer.from(der), format: "der", type: "pkcs8" });
  const names = new SubjectAlternativeName([new GeneralName({ dNSName: name })]);
  const extension = new Extension({
    extnID: OID.subjectAlternativeName,
    extnValue: new OctetString(AsnConvert.serialize(names)),
  });
  const certificationRequestInfo = new CertificationRequestInfo({
    subject: new Name([]),
    subjectPKInfo: AsnConvert.parse(
      buffer(createPublicKey(key).export({ type: "spki", format: "der" })),
      SubjectPublicKeyInfo,
    ),
    attributes: new Attributes([
      new Attribute({
        type: OID.extensionRequest,
        values: [AsnConvert.serialize(new Extensions([extension]))],
      }),
    ]),
  });
  const signature = sign("sha256", new Uint8Array(AsnConvert.serialize(certificationRequestInfo)), key);
  const request = new CertificationRequest({
    certificationRequestInfo,
    signatureAlgorithm: new AlgorithmIdentifier({ algorithm: OID.ecdsaWithSha256 }),
    signature: buffer(signature),
  });
  return new Uint8Array(AsnConvert.serialize(request));
}

function buffer(bytes: Uint8Array): ArrayBuffer {
  return new Uint8Array(bytes).buffer;
}
