import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey, type KeyObject, randomBytes, sign, verify } from "node:crypto";
import { CertificationRequest } from "@peculiar/asn1-csr";
import { AsnConvert, OctetString } from "@peculiar/asn1-schema";
import {
  AlgorithmIdentifier,
  AuthorityKeyIdentifier,
  Certificate,
  Extension,
  Extensions,
  Extensions as RequestedExtensions,
  id_ce_authorityKeyIdentifier,
  KeyIdentifier,
  Name,
  TBSCertificate,
  Validity,
  Version,
} from "@peculiar/asn1-x509";
import { pem } from "../../../cluster/peer/certificate.ts";
import { makeKey } from "../../../cluster/peer/make_certificate.ts";
import type { Authorization, Order, RenewalWindow } from "../acme/acme_client.ts";
import { renewalId } from "../acme/renewal_id.ts";

const ROOT = "https://authority.test";
const ECDSA_WITH_SHA256 = "1.2.840.10045.4.3.2";
const DAY_MS = 86_400_000;

/** Error that a request handler throws to respond with a problem document (RFC 9457). */
class Problem extends Error {
  constructor(readonly type: string, readonly status = 400, readonly retryAfterSeconds?: number) {
    super(`refused: ${type}`);
  }
}

interface KnownOrder extends Order {
  account: string;
  name: string;
  chain?: string;
  replaces?: string;
}

/** In-memory certificate authority (ACME, RFC 8555) with simulated failures and a simulated clock. */
export class FakeAuthority {
  readonly directory = `${ROOT}/directory`;
  readonly orders: KnownOrder[] = [];
  /**
   * Number of requests that were sent to this fake certificate authority, including those that failed because
   * of `isBlocked`.
   */
  requests = 0;
  /** Whether requests fail as if the authority could not be reached. */
  isBlocked = false;
  /** Number of upcoming signed requests that are rejected with the error `badNonce`. */
  badNonces = 0;
  /** `Retry-After` of the rate limit error for new orders, in seconds. If absent, new orders are not rate-limited. */
  limitSeconds?: number;
  lifetimeMs = 90 * DAY_MS;
  /** Suggested renewal window (ARI, RFC 9773) of all certificates. If absent, the authority does not support ARI. */
  window?: RenewalWindow;
  /** Fetches the response to a challenge on behalf of the authority. If absent, all challenges succeed. */
  readChallenge?: (name: string, token: string) => string | undefined;
  /** Called after each request to create (`ordered`) or finalize an order, even if the request failed. */
  onStep: (step: "ordered" | "finalized", nodeId: string) => void = () => {};
  #accounts = new Map<string, KeyObject>();
  readonly #authorizations = new Map<string, Authorization>();
  readonly #nonces = new Set<string>();
  readonly #key = createPrivateKey({ key: Buffer.from(makeKey()), format: "der", type: "pkcs8" });

  constructor(readonly nowMs: () => number) {}

  /** Makes this fake certificate authority forget all of its accounts and orders. */
  forget(): void {
    this.#accounts = new Map();
    this.orders.length = 0;
  }

  /** Number of issued certificates by domain. */
  get issued(): Record<string, number> {
    const counts: Record<string, number> = {};
    for (const { name, status } of this.orders) {
      if (status === "valid") counts[name] = (counts[name] ?? 0) + 1;
    }
    return counts;
  }

  /** Handles a node's HTTP request to this fake ACME certificate authority. */
  async fetch(nodeId: string, url: string, init: RequestInit): Promise<Response> {
    this.requests++;
    await Promise.resolve();
    if (this.isBlocked) throw new TypeError("connection refused");
    const nonce = randomBytes(8).toString("hex");
    this.#nonces.add(nonce);
    const headers = new Headers({ "replay-nonce": nonce });
    try {
      const { body, location } = this.#answer(url, init);
      if (location !== undefined) headers.set("location", location);
      if (typeof body !== "string") headers.set("content-type", "application/json");
      return new Response(
        init.method === "HEAD" ? null : typeof body === "string" ? body : JSON.stringify(body),
        { headers },
      );
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      headers.set("content-type", "application/problem+json");
      if (error.retryAfterSeconds !== undefined) headers.set("retry-after", String(error.retryAfterSeconds));
      const problem = { type: `urn:ietf:params:acme:error:${error.type}`, detail: error.message };
      return new Response(JSON.stringify(problem), { status: error.status, headers });
    } finally {
      const [, step] = /\/(newOrder|finalize)(?:\/|$)/.exec(url) ?? [];
      if (step !== undefined) this.onStep(step === "newOrder" ? "ordered" : "finalized", nodeId);
    }
  }

  #answer(url: string, init: RequestInit): { body: unknown; location?: string } {
    const path = url.slice(ROOT.length);
    if (path === "/directory") {
      const urls = Object.fromEntries(
        ["newNonce", "newAccount", "newOrder", "keyChange"].map((name) => [name, `${ROOT}/${name}`]),
      );
      return { body: { ...urls, ...(this.window && { renewalInfo: `${ROOT}/renewal` }) } };
    }
    if (path === "/newNonce") return { body: "" };
    if (path.startsWith("/renewal/")) {
      const [start, end] = [this.window!.startMs, this.window!.endMs].map((ms) => new Date(ms).toISOString());
      return { body: { suggestedWindow: { start, end } } };
    }
    const { account, payload } = this.#open(url, String(init.body));
    const [, kind, id] = path.split("/");
    if (kind === "newAccount") return { body: {}, location: account };
    if (kind === "keyChange") {
      const { jwk } = JSON.parse(
        String(Buffer.from((payload as { protected: string }).protected, "base64url")),
      );
      this.#accounts.set(account, createPublicKey({ key: jwk, format: "jwk" }));
      return { body: {} };
    }
    if (kind === "newOrder") {
      return this.#newOrder(account, payload as { identifiers: { value: string }[]; replaces?: string });
    }
    if (kind === "authorization") return { body: this.#authorizations.get(url) };
    if (kind === "challenge") return this.#validate(`${ROOT}/authorization/${id}`);
    const order = this.orders[Number(id)];
    if (order?.account !== account) throw new Problem("malformed", 404);
    if (kind === "certificate") return { body: order.chain };
    if (kind === "finalize") this.#finalize(order, (payload as { csr: string }).csr);
    return { body: order };
  }

  /** Verifies a signed request. Returns its payload and the URL of the account that signed it. */
  #open(url: string, body: string): { account: string; payload: unknown } {
    const { protected: header, payload, signature } = JSON.parse(body);
    const { nonce, kid, jwk, url: signed } = JSON.parse(String(Buffer.from(header, "base64url")));
    if (!this.#nonces.delete(nonce)) throw new Problem("badNonce");
    if (this.badNonces > 0) {
      this.badNonces--;
      throw new Problem("badNonce");
    }
    if (jwk !== undefined) {
      this.#accounts.set(`${ROOT}/account/${jwk.x}`, createPublicKey({ key: jwk, format: "jwk" }));
    }
    const account = kid ?? `${ROOT}/account/${jwk.x}`;
    const key = this.#accounts.get(account);
    if (key === undefined) throw new Problem("accountDoesNotExist");
    const isSigned = verify(
      "sha256",
      Buffer.from(`${header}.${payload}`),
      { key, dsaEncoding: "ieee-p1363" },
      Buffer.from(signature, "base64url"),
    );
    if (!isSigned || signed !== url) throw new Problem("malformed");
    return {
      account,
      payload: payload === "" ? undefined : JSON.parse(String(Buffer.from(payload, "base64url"))),
    };
  }

  #newOrder(
    account: string,
    { identifiers: [{ value: name }], replaces }: { identifiers: { value: string }[]; replaces?: string },
  ): { body: unknown; location: string } {
    if (this.limitSeconds !== undefined) throw new Problem("rateLimited", 429, this.limitSeconds);
    if (replaces !== undefined) this.#checkReplaced(replaces);
    const id = this.orders.length;
    const url = `${ROOT}/authorization/${id}`;
    const token = randomBytes(8).toString("hex");
    this.#authorizations.set(url, {
      status: "pending",
      challenges: ["http-01", "dns-01"].map((type) => {
        return { type, url: `${ROOT}/challenge/${id}/${type}`, token, status: "pending" };
      }),
    });
    const order: KnownOrder = {
      status: "pending",
      authorizations: [url],
      finalize: `${ROOT}/finalize/${id}`,
      account,
      name,
      replaces,
    };
    this.orders.push(order);
    return { body: order, location: `${ROOT}/order/${id}` };
  }

  /**
   * Throws a {@linkcode Problem} if the certificate that an order replaces is unknown or already replaced (RFC 9773 §5). `id` is
   * the certificate's ARI identifier.
   */
  #checkReplaced(id: string): void {
    if (!this.orders.some(({ chain }) => chain !== undefined && renewalId(chain) === id)) {
      throw new Problem("malformed");
    }
    if (this.orders.some(({ replaces, status }) => replaces === id && status !== "invalid")) {
      throw new Problem("alreadyReplaced", 409);
    }
  }

  #validate(url: string): { body: unknown } {
    const authorization = this.#authorizations.get(url)!;
    const order = this.orders.find(({ authorizations }) => authorizations.includes(url))!;
    const [challenge] = authorization.challenges;
    const response = this.readChallenge?.(order.name, challenge.token) ??
      (this.readChallenge ? "" : challenge.token);
    if (response.startsWith(challenge.token)) authorization.status = challenge.status = "valid";
    else {
      authorization.status = challenge.status = "invalid";
      const detail = `no response for ${order.name}`;
      challenge.error = { type: "urn:ietf:params:acme:error:unauthorized", detail };
    }
    if (order.status === "pending") order.status = authorization.status === "valid" ? "ready" : "invalid";
    return { body: challenge };
  }

  #finalize(order: KnownOrder, csr: string): void {
    if (order.status !== "ready") throw new Problem("orderNotReady", 403);
    order.chain = this.#issue(new Uint8Array(Buffer.from(csr, "base64url")));
    order.status = "valid";
    order.certificate = `${ROOT}/certificate/${this.orders.indexOf(order)}`;
  }

  #issue(csr: Uint8Array): string {
    const { certificationRequestInfo: { subjectPKInfo, attributes } } = AsnConvert.parse(
      csr,
      CertificationRequest,
    );
    const requested = AsnConvert.parse(attributes[0].values[0], RequestedExtensions);
    const authorityKey = new AuthorityKeyIdentifier({ keyIdentifier: new KeyIdentifier(new Uint8Array(20)) });
    const algorithm = new AlgorithmIdentifier({ algorithm: ECDSA_WITH_SHA256 });
    const serialNumber = new Uint8Array([1, ...randomBytes(8)]).buffer;
    const tbsCertificate = new TBSCertificate({
      version: Version.v3,
      serialNumber,
      signature: algorithm,
      issuer: new Name([]),
      subject: new Name([]),
      validity: new Validity({
        notBefore: new Date(this.nowMs()),
        notAfter: new Date(this.nowMs() + this.lifetimeMs),
      }),
      subjectPublicKeyInfo: subjectPKInfo,
      extensions: new Extensions([
        ...requested,
        new Extension({
          extnID: id_ce_authorityKeyIdentifier,
          extnValue: new OctetString(AsnConvert.serialize(authorityKey)),
        }),
      ]),
    });
    const signature = sign("sha256", new Uint8Array(AsnConvert.serialize(tbsCertificate)), this.#key);
    const certificate = new Certificate({
      tbsCertificate,
      signatureAlgorithm: algorithm,
      signatureValue: new Uint8Array(signature).buffer,
    });
    return pem("CERTIFICATE", new Uint8Array(AsnConvert.serialize(certificate)));
  }
}
