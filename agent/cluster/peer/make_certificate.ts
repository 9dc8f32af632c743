import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey, generateKeyPairSync, randomBytes, sign } from "node:crypto";
import { isIP } from "node:net";
import { AsnConvert, OctetString } from "@peculiar/asn1-schema";
import {
  AlgorithmIdentifier,
  AttributeTypeAndValue,
  AttributeValue,
  BasicConstraints,
  Certificate,
  Extension,
  Extensions,
  GeneralName,
  Name,
  RelativeDistinguishedName,
  SubjectAlternativeName,
  SubjectPublicKeyInfo,
  TBSCertificate,
  Validity,
  Version,
} from "@peculiar/asn1-x509";

const OID = {
  commonName: "2.5.4.3",
  subjectAlternativeName: "2.5.29.17",
  basicConstraints: "2.5.29.19",
  ecdsaWithSha256: "1.2.840.10045.4.3.2",
} as const;
/**
 * Length of a certificate's serial number, in bytes. The number is random, because the certificate is
 * self-signed.
 */
const SERIAL_BYTES = 16;

/** Creates an ECDSA P-256 private key, encoded as PKCS#8 DER. */
export function makeKey(): Uint8Array {
  const { privateKey } = generateKeyPairSync("ec", {
    namedCurve: "P-256",
    publicKeyEncoding: { type: "spki", format: "der" },
    privateKeyEncoding: { type: "pkcs8", format: "der" },
  });
  return new Uint8Array(privateKey);
}

export interface CertificateContent {
  /** ECDSA P-256 private key, encoded as PKCS#8 DER. */
  key: Uint8Array;
  /** DNS names and IP addresses for which the certificate is valid. The first one is also the subject. */
  names: readonly string[];
  notBefore: Date;
  notAfter: Date;
  /** Makes the certificate that of a CA, with the name of its issuer, which has the same key. Only the first of `names` is used. */
  authority?: { issuer: string };
}

/** Creates a certificate (X.509 v3, ECDSA P-256) in DER format, signed with its own key. */
export function makeCertificate(options: CertificateContent): Uint8Array {
  const key = createPrivateKey({ key: Buffer.from(options.key), format: "der", type: "pkcs8" });
  const publicKey = createPublicKey(key).export({ type: "spki", format: "der" });
  const algorithm = new AlgorithmIdentifier({ algorithm: OID.ecdsaWithSha256 });
  const { names, authority } = options;
  const alternatives = names.map((each) =>
    new GeneralName(isIP(each) === 0 ? { dNSName: each } : { iPAddress: each })
  );
  const tbsCertificate = new TBSCertificate({
    // The certificate must be X.509 v3, because Deno 2.9's TLS does not fully support v1.
    version: Version.v3,
    serialNumber: serialNumber(),
    signature: algorithm,
    issuer: nameOf(authority?.issuer ?? names[0]),
    subject: nameOf(names[0]),
    validity: new Validity({ notBefore: options.notBefore, notAfter: options.notAfter }),
    subjectPublicKeyInfo: AsnConvert.parse(buffer(publicKey), SubjectPublicKeyInfo),
    extensions: new Extensions([
      extension(OID.basicConstraints, new BasicConstraints({ cA: authority !== undefined }), {
        critical: true,
      }),
      ...authority ? [] : [extension(OID.subjectAlternativeName, new SubjectAlternativeName(alternatives))],
    ]),
  });
  const signature = sign("sha256", new Uint8Array(AsnConvert.serialize(tbsCertificate)), key);
  const certificate = AsnConvert.serialize(
    new Certificate({ tbsCertificate, signatureAlgorithm: algorithm, signatureValue: buffer(signature) }),
  );
  return new Uint8Array(certificate);
}

function extension(extnID: string, value: unknown, { critical = false } = {}): Extension {
  return new Extension({ extnID, critical, extnValue: new OctetString(AsnConvert.serialize(value)) });
}

function nameOf(commonName: string): Name {
  const value = new AttributeValue({ utf8String: commonName });
  return new Name([
    new RelativeDistinguishedName([new AttributeTypeAndValue({ type: OID.commonName, value })]),
  ]);
}

/** Returns a positive serial number, as required by RFC 5280 (section 4.1.2.2). */
function serialNumber(): ArrayBuffer {
  const bytes = new Uint8Array(randomBytes(SERIAL_BYTES));
  bytes[0] = bytes[0] & 0x7f | 0x40;
  return bytes.buffer;
}

function buffer(bytes: Uint8Array): ArrayBuffer {
  return new Uint8Array(bytes).buffer;
}
