/** Resources of an ACME server (RFC 8555 §7.1), with only the fields that this client uses. */

/** URLs of a certificate authority's ACME operations. */
export interface Directory {
  newNonce: string;
  newAccount: string;
  newOrder: string;
  keyChange?: string;
  /** Base URL for ARI (RFC 9773); absent if the certificate authority does not support it. */
  renewalInfo?: string;
  meta?: { externalAccountRequired?: boolean };
}

export interface Order {
  status: "pending" | "ready" | "processing" | "valid" | "invalid";
  authorizations: string[];
  finalize: string;
  /** URL of the certificate; absent until the order is valid. */
  certificate?: string;
  error?: unknown;
}

export interface Authorization {
  status: "pending" | "valid" | "invalid" | "deactivated" | "expired" | "revoked";
  challenges: Challenge[];
}

export interface Challenge {
  type: string;
  url: string;
  token: string;
  status: "pending" | "processing" | "valid" | "invalid";
  error?: unknown;
}

/** Renewal window that a certificate authority suggests for a certificate (ARI, RFC 9773 §4.2), in milliseconds since the epoch. */
export interface RenewalWindow {
  startMs: number;
  endMs: number;
}
