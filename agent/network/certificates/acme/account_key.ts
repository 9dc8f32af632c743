import { Buffer } from "node:buffer";
import { createHash, createHmac, createPrivateKey, createPublicKey, type KeyObject, sign } from "node:crypto";

/** Credentials for external account binding, which a certificate authority issues to its customers (RFC 8555 §7.3.4). */
export interface ExternalAccount {
  kid: string;
  /** HMAC key that the certificate authority has issued for the account, in base64url. */
  key: string;
}

/** A JSON Web Signature in flattened form (RFC 7515 §7.2.2), the body of all signed requests. */
export interface SignedRequest {
  protected: string;
  payload: string;
  signature: string;
}

/** Private key of an ACME account (ECDSA P-256), which signs all requests to the certificate authority. */
export class AccountKey {
  readonly #key: KeyObject;
  /** Public key as JSON Web Key, with the members in the order that RFC 7638 prescribes for the thumbprint. */
  readonly #jwk: { crv: string; kty: string; x: string; y: string };

  /** Creates the key of an ACME account from `der`, the private key in PKCS#8. */
  constructor(der: Uint8Array) {
    this.#key = createPrivateKey({ key: Buffer.from(der), format: "der", type: "pkcs8" });
    const { x, y } = createPublicKey(this.#key).export({ format: "jwk" });
    this.#jwk = { crv: "P-256", kty: "EC", x: x!, y: y! };
  }

  /** Thumbprint of the public key (RFC 7638), for the key authorization of each challenge (RFC 8555 §8.1). */
  get thumbprint(): string {
    return createHash("sha256").update(JSON.stringify(this.#jwk)).digest("base64url");
  }

  /**
   * Signs a request. `accountUrl` identifies the account; without it, the request contains the public key, as required to create an
   * account. Without `payload`, the request is a POST-as-GET request, which only reads an object.
   */
  sign(
    payload: unknown,
    { url, nonce, accountUrl }: { url: string; nonce?: string; accountUrl?: string },
  ): SignedRequest {
    const signer = accountUrl === undefined ? { jwk: this.#jwk } : { kid: accountUrl };
    const header = base64url({ alg: "ES256", ...signer, nonce, url });
    const content = payload === undefined ? "" : base64url(payload);
    const data = Buffer.from(`${header}.${content}`);
    const signature = sign("sha256", data, { key: this.#key, dsaEncoding: "ieee-p1363" });
    return { protected: header, payload: content, signature: signature.toString("base64url") };
  }

  /**
   * Returns the payload of a key-change request, which replaces the key of `account` with this key (RFC 8555
   * §7.3.5).
   */
  succeed(account: { key: AccountKey; url: string }, url: string): SignedRequest {
    return this.sign({ account: account.url, oldKey: account.key.#jwk }, { url });
  }

  /**
   * Creates the external account binding (RFC 8555 §7.3.4): the public key of this account, signed with the HMAC key of the
   * external account. `url` is the certificate authority's `newAccount` URL.
   */
  bind({ kid, key }: ExternalAccount, url: string): SignedRequest {
    const header = base64url({ alg: "HS256", kid, url });
    const content = base64url(this.#jwk);
    const hmac = createHmac("sha256", Buffer.from(key, "base64url")).update(`${header}.${content}`);
    return { protected: header, payload: content, signature: hmac.digest("base64url") };
  }
}

function base64url(value: unknown): string {
  return Buffer.from(JSON.stringify(value)).toString("base64url");
}
