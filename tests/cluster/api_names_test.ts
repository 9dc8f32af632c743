import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import tls from "node:tls";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import { writeAtomically } from "../../runtime/lib/files.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

Deno.test("both ports of the API accept the names of a reloaded certificate", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const apiTls = { certFile: `${dir}/cert.pem`, keyFile: `${dir}/key.pem` };
  const key = makeKey();
  const dates = { notBefore: new Date("2026-01-01"), notAfter: new Date("2036-01-01") };
  const certify = (name: string) =>
    writeAtomically(apiTls.certFile, pem("CERTIFICATE", makeCertificate({ key, names: [name], ...dates })));
  await writeAtomically(apiTls.keyFile, pem("PRIVATE KEY", key));
  await certify("api.example.test");
  const { nodes: [{ running }] } = stack.use(await startNodes(["n1"], () => ({ config: { apiTls } })));
  const ask = (host: string) =>
    Promise.all([running.apiAddress, running.httpAddress].map(({ port }) => {
      const socket = tls.connect({ host: "127.0.0.1", port, rejectUnauthorized: false });
      socket.write(
        `POST /hypercore.v1.SettingsService/List HTTP/1.1\r\nHost: ${host}:${port}\r\nConnection: close\r\n` +
          "Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
      );
      return text(socket);
    }));
  const hasStatus = async (host: string, status: number) =>
    (await ask(host)).every((response) => response.startsWith(`HTTP/1.1 ${status}`));

  assert(await hasStatus("api.example.test", 200));
  for (const response of await ask("n1.nodes.test")) {
    assert.match(response, /^HTTP\/1.1 403[^]*--api-tls-cert/);
  }
  await certify("*.nodes.test");
  await until("the old name is rejected", () => hasStatus("api.example.test", 403));
  assert(await hasStatus("n1.nodes.test", 200));
});
