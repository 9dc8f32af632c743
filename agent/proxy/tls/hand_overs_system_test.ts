import assert from "node:assert/strict";
import { once } from "node:events";
import tls from "node:tls";
import { freePort } from "../../../tests/support/free_port.ts";
import {
  appRoute,
  echo,
  exchangeRaw,
  listenersOf,
  proxyTo,
  RawConnection,
  TestUpstream,
} from "../testing/support.ts";
import { writeCertificate } from "../testing/certificate.ts";
import { until } from "../../../tests/support/until.ts";

const LAST_GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const SHORT = { shutdownGraceMs: 200, replacedListenerMs: 200 };

/** Returns a text with its length in front of it, as an integer of `bytes` bytes. */
function sized(text: string, bytes: number): string {
  const length = Array.from({ length: bytes }, (_, i) => (text.length >> 8 * (bytes - 1 - i)) & 0xff);
  return String.fromCharCode(...length) + text;
}

/**
 * Returns the first message of a client (RFC 5246 §7.4.1.2) whose latest TLS version is `version`, such as `"\x03\x02"` for TLS 1.1. The
 * clients of this process do not offer that.
 */
function clientHello(version: string): string {
  const random = "r".repeat(32), noSession = "\0", noCompression = "\x01\0";
  const cipherSuites = sized("\xc0\x13\xc0\x2b\xc0\x2f", 2);
  const groups = `\x00\x0a${sized(sized("\x00\x17", 2), 2)}`;
  const signatures = `\x00\x0d${sized(sized("\x04\x03\x04\x01\x08\x04", 2), 2)}`;
  const hello = version + random + noSession + cipherSuites + noCompression + sized(groups + signatures, 2);
  return `\x16\x03\x01${sized(`\x01${sized(hello, 3)}`, 2)}`;
}

interface Handshake {
  name: string;
  protocol: string | null;
  answer: string;
}

async function getOverTls(port: number): Promise<Handshake> {
  const socket = tls.connect({
    host: "127.0.0.1",
    port,
    servername: "app.test",
    rejectUnauthorized: false,
  });
  await once(socket, "secureConnect");
  const name = String(socket.getPeerCertificate().subject.CN);
  const protocol = socket.getProtocol();
  socket.write(LAST_GET);
  let answer = "";
  socket.on("data", (chunk) => answer += chunk);
  await once(socket, "close");
  return { name, protocol, answer };
}

Deno.test("a renewed certificate loses no connections, an invalid one is reported", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  try {
    const files = await writeCertificate(dir, "first");
    await using proxied = await proxyTo(upstream, { limits: SHORT, workers: 2, tls: files, tlsPollMs: 20 });
    const { name, protocol, answer } = await getOverTls(proxied.port);
    assert.equal(name, "first");
    assert.match(protocol ?? "", /^TLSv1\.[23]$/);
    assert.match(answer, /^HTTP\/1\.1 200 [^]*X-Forwarded-Proto: https/);

    let stop = false, served = 0;
    const load = Promise.all(Array.from({ length: 4 }, async () => {
      while (!stop) {
        assert.match((await getOverTls(proxied.port)).answer, /^HTTP\/1\.1 200 /);
        served++;
      }
    }));
    const renewals = async () => {
      try {
        for (const next of ["second", "third", "fourth"]) {
          await writeCertificate(dir, next);
          await until(
            "the new certificate is used",
            async () => (await getOverTls(proxied.port)).name === next,
          );
        }
      } finally {
        stop = true;
      }
    };
    await Promise.all([load, renewals()]);
    assert.ok(served > 0);
    await until("the replaced listeners are closed", () => listenersOf(proxied.port) === 2);

    await Deno.writeTextFile(files.certFile, "no certificate");
    await until(
      "the certificate is refused",
      () => proxied.log.lines.some((line) => /new proxy certificate is unusable/.test(line)),
    );
    assert.equal((await getOverTls(proxied.port)).name, "fourth");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("clients without TLS 1.2 are refused", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  try {
    const tls = await writeCertificate(dir, "first");
    await using proxied = await proxyTo(upstream, { limits: SHORT, tls });
    const serverHello = "\x16\x03\x03", protocolVersionAlert = "\x15\x03\x03\x00\x02\x02\x46";
    for (
      const [version, expected] of [["\x03\x03", serverHello], ["\x03\x02", protocolVersionAlert]] as const
    ) {
      using client = await RawConnection.open(proxied.port);
      await client.send(clientHello(version));
      const answer = await client.until(/^[^]{7}/);
      assert.equal(answer.slice(0, expected.length), expected);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("plain ports stay plain HTTP beside TLS ports", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  try {
    const plain = freePort();
    await using proxied = await proxyTo(undefined, {
      limits: SHORT,
      tls: await writeCertificate(dir, "first"),
      plainPorts: [plain],
    });
    const tlsPort = freePort();
    const routes = [plain, tlsPort].map((port) => appRoute(port, upstream.port));
    assert.deepEqual(await proxied.proxy.apply(routes), []);
    assert.match(await exchangeRaw(plain, LAST_GET), /^HTTP\/1\.1 200 [^]*X-Forwarded-Proto: http\r\n/);
    assert.match((await getOverTls(tlsPort)).answer, /^HTTP\/1\.1 200 [^]*X-Forwarded-Proto: https/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("an invalid certificate prevents the start with an error that names the file", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const files = { certFile: `${dir}/none.pem`, keyFile: `${dir}/none.key` };
    await assert.rejects(
      proxyTo(undefined, { tls: files }),
      /Cannot read the proxy certificate ".*none\.pem"/,
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
