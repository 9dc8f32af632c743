import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { makeKey } from "../../cluster/peer/make_certificate.ts";
import { API_CERT_FILE } from "./key_pin.ts";
import { apiCertificate } from "./own_certificate.ts";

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
