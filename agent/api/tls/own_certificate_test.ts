import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { makeKey } from "../../cluster/peer/make_certificate.ts";
import { API_CERT_FILE } from "./key_pin.ts";
import { API_CA_FILE, apiCertificate } from "./own_certificate.ts";

const LOOPBACK = { host: "127.0.0.1", port: 8000 };
const PUBLIC = { host: "0.0.0.0", port: 8000 };

Deno.test("an API beyond loopback gets a certificate with the cluster's key", async () => {
  const dataDir = await Deno.makeTempDir();
  try {
    const config = { dataDir, nodeName: "n1", insecure: false, grpcBindAddr: PUBLIC, httpBindAddr: LOOPBACK };
    const certFile = `${dataDir}/${API_CERT_FILE}`;
    let key = makeKey();
    const now = {
      key: { get: () => Promise.resolve(key) },
      address: "10.0.0.1",
      nowMs: Date.UTC(2026, 0, 1),
    };
    const first = await apiCertificate(config, now);
    assert.equal((await Deno.stat(first!.keyFile)).mode! & 0o777, 0o600);
    const text = await Deno.readTextFile(certFile);
    await apiCertificate(config, now);
    assert.equal(await Deno.readTextFile(certFile), text, "it is used again");

    const changes: Partial<typeof now>[] = [
      { address: "fd00::1", nowMs: 0 },
      { nowMs: Date.UTC(2036, 0, 1) },
      {},
    ];
    for (const change of changes) {
      const later = { ...now, ...change };
      if (Object.keys(change).length === 0) key = makeKey();
      assert.deepEqual(await apiCertificate(config, later), first);
      const certificate = new X509Certificate(await Deno.readTextFile(certFile));
      assert(certificate.checkHost("n1") && certificate.checkIP(later.address));
      assert(Date.parse(certificate.validTo) > Math.max(later.nowMs, now.nowMs));
      assert(Date.parse(certificate.validFrom) < now.nowMs, "the clock may be ahead");
      assert(certificate.checkPrivateKey(createPrivateKey(await Deno.readTextFile(first!.keyFile))));
    }

    const apiTls = { certFile: "c", keyFile: "k" };
    assert.deepEqual(await apiCertificate({ ...config, apiTls }, now), { ...apiTls, isOwn: false });
    await assert.rejects(Deno.stat(certFile), Deno.errors.NotFound);
    for (const without of [{ grpcBindAddr: LOOPBACK }, { insecure: true }]) {
      assert.equal(await apiCertificate({ ...config, ...without }, now), undefined);
    }
    const unreadable = { ...now, key: { get: () => Promise.reject(new Error("it is sealed")) } };
    await assert.rejects(
      apiCertificate(config, unreadable),
      /Cannot prepare the API's certificate .*it is sealed/,
    );
  } finally {
    await Deno.remove(dataDir, { recursive: true });
  }
});

Deno.test("the CA file of one node verifies the chain of each node", async () => {
  await using stack = new AsyncDisposableStack();
  const remove = (dir: string) => Deno.remove(dir, { recursive: true });
  const dirs = [0, 1].map(() => stack.adopt(Deno.makeTempDirSync(), remove));
  const chainOf = async (node: number, key: Uint8Array) => {
    const binds = { grpcBindAddr: LOOPBACK, httpBindAddr: PUBLIC };
    const files = await apiCertificate(
      { dataDir: dirs[node], nodeName: `n${node}`, insecure: false, ...binds },
      { key: { get: () => Promise.resolve(key) }, address: `10.0.0.${node}`, nowMs: Date.now() },
    );
    const texts = (await Deno.readTextFile(files!.certFile)).split(/(?=-----BEGIN)/);
    assert.equal(texts[0], await Deno.readTextFile(`${dirs[node]}/${API_CERT_FILE}`));
    return texts.map((text) => new X509Certificate(text));
  };
  const isIssuer = (issuer: X509Certificate, issued: X509Certificate) =>
    issuer.ca && issued.issuer === issuer.subject && issued.verify(issuer.publicKey);

  // The second round replaces the cluster's key.
  for (const key of [makeKey(), makeKey()]) {
    const chains = [await chainOf(0, key), await chainOf(1, key)];
    const authority = new X509Certificate(await Deno.readTextFile(`${dirs[0]}/${API_CA_FILE}`));
    for (const [own, crossSigned] of chains) {
      assert(isIssuer(crossSigned, own) && isIssuer(authority, crossSigned));
      assert(!own.ca && own.issuer === own.subject, "clients can still trust the certificate directly");
    }
  }
});
