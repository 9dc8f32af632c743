import assert from "node:assert/strict";
import { until } from "../support/until.ts";
import { CertificateRecords } from "../../agent/network/certificates/certificate_records.ts";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import { recordingLog } from "../../agent/proxy/testing/support.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { startNodes } from "./nodes.ts";

const DAY_MS = 86_400_000;
/** Position and length of the secret number in a P-256 key, PKCS#8 in DER. */
const SECRET_AT = 36, SECRET_BYTES = 32;

/** Returns the content of all files of a directory as Latin-1, which keeps each byte. */
function contentOf(dir: string): string {
  return [...Deno.readDirSync(dir)].map(({ name, isDirectory, isFile }) => {
    const path = `${dir}/${name}`;
    if (isDirectory) return contentOf(path);
    return isFile ? new TextDecoder("latin1").decode(Deno.readFileSync(path)) : "";
  }).join("\n");
}

Deno.test("keys of certificates reach the proxies of all nodes, but neither files, logs nor clients", async () => {
  const proxies = [new FakeProxy(), new FakeProxy()];
  const log = recordingLog();
  await using cluster = await startNodes(["n1", "n2"], (name) => ({
    isEnrolled: true,
    parts: { proxy: proxies[name === "n1" ? 0 : 1], log },
  }));
  const [n1, n2] = cluster.nodes;
  const key = makeKey();
  const [notBefore, notAfter] = [-DAY_MS, DAY_MS].map((ms) => new Date(Date.now() + ms));
  const chain = pem("CERTIFICATE", makeCertificate({ key, names: ["a.test"], notBefore, notAfter }));
  const records = new CertificateRecords(n1.running.records);
  await records.putCertificate("a.test", { chain, key });
  await records.putOrder("b.test", { key: new Uint8Array(key), problem: "no response for b.test" });
  await until("both proxies have it", () => proxies.every(({ certificates }) => certificates.length === 1));
  assert.ok(proxies[1].certificates[0].key.includes("PRIVATE KEY"));
  await until("n2 has the order", () => n2.running.records.list("certificate-order/").length === 1);

  const answer = await n2.call("hypercore.v1.CertificateService/List", {});
  assert.match(JSON.stringify(answer), /"name":"a.test"/);
  await assert.rejects(
    n2.call("hypercore.v1.CertificateService/Renew", { name: "c.test" }),
    /not_found: Cannot renew the certificate of "c.test": no workload has this domain/,
  );
  const { port } = n1.running.httpAddress;
  const metrics = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
  const secret = key.subarray(SECRET_AT, SECRET_AT + SECRET_BYTES);
  const base64 = key.toBase64();
  const forms = [
    new TextDecoder("latin1").decode(secret),
    secret.toHex(),
    // Base64 of groups of three bytes within the secret, also if lines are broken elsewhere.
    base64.slice(SECRET_AT / 3 * 4, SECRET_AT / 3 * 4 + 16),
  ];
  const seen = [
    JSON.stringify(answer),
    metrics,
    log.lines.join("\n"),
    ...[n1, n2].map(({ dataDir }) => contentOf(dataDir)),
  ];
  for (const text of seen) for (const form of forms) assert.ok(!text.includes(form));
  assert.ok(
    proxies[0].certificates[0].key.replaceAll("\n", "").includes(forms[2]),
    "the test finds it where it is",
  );
});
