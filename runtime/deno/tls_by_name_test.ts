import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import net from "node:net";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import { seededRandom } from "../../gossip/random.ts";
import { damage } from "../../tests/fuzz/damage.ts";
import { until } from "../../tests/support/until.ts";
import { writeAll } from "../lib/streams.ts";
import { MAX_HELLO_BYTES, MAX_HELLO_RECORDS, NotTlsError, readClientHello } from "./client_hello.ts";
import { collectGarbage } from "./free_memory.ts";
import { TlsByName } from "./tls_by_name.ts";

const key = makeKey();
const validity = { notBefore: new Date(0), notAfter: new Date(Date.now() + 86_400_000) };
const PAIR = {
  cert: pem("CERTIFICATE", makeCertificate({ key, names: ["a.test"], ...validity })),
  key: pem("PRIVATE KEY", key),
};
/** More than the buffers of two sockets hold, bytes. */
const BULK_BYTES = 32 * 1024 * 1024;

/** Returns both ends of a new connection. The server has a certificate for all names but `unknown.test`, and notes them in `names`. */
async function connected() {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const tcp = net.connect(listener.addr.port, "127.0.0.1").on("error", () => {});
  await once(tcp, "connect");
  const names: string[] = [];
  const select = (name: string) => {
    names.push(name);
    assert.notEqual(name, "unknown.test");
    return PAIR;
  };
  const server = new TlsByName(await listener.accept(), { select, alpnProtocols: ["h2", "http/1.1"] });
  const startTls = (options: tls.ConnectionOptions = {}) =>
    tls.connect({ socket: tcp, rejectUnauthorized: false, ...options }).on("error", () => {});
  const close = () => {
    tcp.destroy();
    server.close();
  };
  return { tcp, server, names, startTls, [Symbol.dispose]: close };
}

/** Like {@linkcode connected}, after the handshake with a client that has backpressure. */
async function secured() {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const options = { hostname: "a.test", caCerts: [PAIR.cert] };
  const client = await Deno.startTls(await Deno.connect({ port: listener.addr.port }), options);
  const server = new TlsByName(await listener.accept(), { select: () => PAIR, alpnProtocols: ["h2"] });
  await Promise.all([client.handshake(), server.handshake()]);
  return { client, server, [Symbol.dispose]: () => [client, server].forEach((end) => end.close()) };
}

async function readAll(conn: Pick<Deno.Conn, "read">): Promise<Uint8Array> {
  const parts = [], buffer = new Uint8Array(10_000);
  for (let count; (count = await conn.read(buffer)) !== null;) parts.push(buffer.slice(0, count));
  return await new Blob(parts).bytes();
}

/** Returns a connection that delivers one byte in each read. */
function trickling(bytes: number[]): Pick<Deno.Conn, "read"> {
  const rest = bytes.values();
  return {
    read(buffer) {
      const { value } = rest.next();
      if (value !== undefined) buffer[0] = value;
      return Promise.resolve(value === undefined ? null : 1);
    },
  };
}

const withLength = (bytes: number[]) => [bytes.length >> 8, bytes.length & 0xff, ...bytes];
const record = (payload: number[]) => [22, 3, 1, ...withLength(payload)];

/** Returns a ClientHello for `a.test` that has a padding extension (RFC 7685) of this size before the name. */
function hello(paddingBytes = 0): number[] {
  const zeros = (length: number) => Array<number>(length).fill(0);
  const name = withLength([0, ...withLength([...new TextEncoder().encode("a.test")])]);
  const extensions = [0, 21, ...withLength(zeros(paddingBytes)), 0, 0, ...withLength(name)];
  return [
    1,
    0,
    ...withLength([3, 3, ...zeros(33), ...withLength([0x13, 1]), 1, 0, ...withLength(extensions)]),
  ];
}

for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
  Deno.test(`a client of ${maxVersion} selects the certificate and the protocol`, async () => {
    using ends = await connected();
    ends.startTls({ maxVersion, servername: "a.test", ALPNProtocols: ["http/1.1"] });
    assert.deepEqual(await ends.server.handshake(), { alpnProtocol: "http/1.1" });
    assert.deepEqual(ends.names, ["a.test"]);
  });
}

Deno.test("a client without a server name and protocols is served", async () => {
  using ends = await connected();
  ends.startTls({ host: "127.0.0.1" });
  assert.deepEqual(await ends.server.handshake(), { alpnProtocol: null });
  assert.deepEqual(ends.names, [""]);
});

Deno.test("a client is told that its server name is unknown", async () => {
  using ends = await connected();
  const refusal = once(ends.startTls({ servername: "unknown.test" }), "error");
  await assert.rejects(ends.server.handshake(), Deno.errors.InvalidData);
  assert.match(String(await refusal), /unrecogni[sz]ed.?name/i);
});

Deno.test("a client that does not speak TLS is recognized", async () => {
  using ends = await connected();
  ends.tcp.write("GET / HTTP/1.1\r\n\r\n");
  await assert.rejects(ends.server.handshake(), NotTlsError);
});

Deno.test("each side waits for a slow reader, and all bytes arrive before the end", async () => {
  using ends = await secured();
  const bytes = randomBytes(BULK_BYTES);
  // The server still sends after the client has ended its direction.
  for (const [writer, reader] of [[ends.client, ends.server], [ends.server, ends.client]]) {
    const written = writeAll(writer, bytes).then(() => writer.closeWrite());
    await reader.read(new Uint8Array(1));
    assert.equal(await Promise.race([written, setTimeout(500, "waits")]), "waits");
    const [rest] = await Promise.all([readAll(reader), written]);
    assert.ok(bytes.subarray(1).equals(rest));
  }
});

Deno.test("closing ends a pending read", async () => {
  const { client, server } = await secured();
  using _client = client;
  const read = server.read(new Uint8Array(1));
  server.close();
  await assert.rejects(read, Deno.errors.BadResource);
});

Deno.test("a client that stops speaking TLS after the handshake fails the read", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const options = { host: "127.0.0.1", port: listener.addr.port, rejectUnauthorized: false };
  const client = tls.connect(options).on("error", () => {});
  const tcp = await listener.accept();
  const server = new TlsByName(tcp, { select: () => PAIR, alpnProtocols: ["h2"] });
  await server.handshake();
  tcp.read = (buffer) => Promise.resolve(new TextEncoder().encodeInto("plain text", buffer).written);
  await assert.rejects(server.read(new Uint8Array(1)), Deno.errors.InvalidData);
  client.destroy();
  server.close();
});

Deno.test("connections are collected, whether their handshake has succeeded or not", async () => {
  const attempt = async (options?: tls.ConnectionOptions) => {
    using ends = await connected();
    if (options) ends.startTls(options);
    else ends.tcp.end();
    await ends.server.handshake().catch(() => {});
    return new WeakRef(ends.server);
  };
  const clients = [undefined, {}, { servername: "unknown.test" }, { ALPNProtocols: ["other"] }];
  const servers = await Promise.all(clients.map(attempt));
  await until("they are collected", () => {
    collectGarbage();
    return servers.every((server) => server.deref() === undefined);
  });
});

Deno.test("a ClientHello is read from any parts and records, and nothing after it", async () => {
  const message = hello(1_800);
  for (const at of [1, 3, 4, 100, message.length - 1]) {
    const records = [...record(message.slice(0, at)), ...record(message.slice(at))];
    const read = await readClientHello(trickling([...records, 20]));
    assert.deepEqual(read, { serverName: "a.test", records: new Uint8Array(records) });
    await assert.rejects(readClientHello(trickling(records.slice(0, -1))), Deno.errors.UnexpectedEof);
  }
  await assert.rejects(readClientHello(trickling(record([1, 0, 0, 2, 3, 3]))), /malformed/);
});

Deno.test("a damaged ClientHello is passed on unchanged, or refused with a documented error", async () => {
  const options = { random: seededRandom(1), pieces: [Uint8Array.of(0, 0), Uint8Array.of(0xff, 0xff)] };
  const outcomes = new Set<string>();
  for (let round = 0; round < 2_000; round++) {
    const bytes = damage(new Uint8Array(record(hello(8))), options);
    const result = await readClientHello(trickling([...bytes])).catch((error: Error) => error);
    outcomes.add(result instanceof Error ? result.name : "read");
    if (!(result instanceof Error)) assert.deepEqual(result.records, bytes.slice(0, result.records.length));
  }
  assert.deepEqual([...outcomes].sort(), ["InvalidData", "UnexpectedEof", "read"]);
});

Deno.test("rule 8: the size and the records of a ClientHello are limited", async () => {
  const ofSize = (bytes: number) => hello(bytes - hello().length);
  await readClientHello(trickling(record(ofSize(MAX_HELLO_BYTES))));
  const inManyRecords = hello(MAX_HELLO_RECORDS).flatMap((byte) => record([byte]));
  for (const bytes of [record(ofSize(MAX_HELLO_BYTES + 1)), inManyRecords]) {
    await assert.rejects(readClientHello(trickling(bytes)), /too long/);
  }
});
