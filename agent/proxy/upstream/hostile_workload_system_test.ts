import assert from "node:assert/strict";
import { SEED } from "../../../tests/support/seed.ts";
import { once } from "node:events";
import http2 from "../../../runtime/deno/http2.ts";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import { local, TestNode } from "../hop/test_node.ts";
import { answerOf } from "../testing/http2.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { echo, exchangeRaw, RawConnection, recordingLog, TestUpstream } from "../testing/support.ts";

/** Number of malformed responses per protocol and route. */
const ROUNDS = 100;

const LINES = [
  "HTTP/1.1 200 OK",
  "HTTP/1.0 200 OK",
  "HTTP/1.1 STATUS x",
  "HTTP/1.1 STATUS",
  "HTTP/1.1 204 No Content",
  "HTTP/1.1 205 Reset Content",
  "HTTP/1.1 304 Not Modified",
  "HTTP/1.1 101 Switching Protocols",
  "HTTP/1.1 100 Continue",
  "HTTP/2 200",
  "ICY 200 OK",
  "",
];

const FIELDS = [
  "Content-Length: 5",
  "Content-Length: -5",
  "Content-Length: 99999999999999999999",
  "Content-Length: 5, 5",
  "Transfer-Encoding: chunked",
  "Transfer-Encoding: gzip, chunked",
  "Connection: close, content-length, x",
  "Connection: upgrade",
  "Upgrade: h2c",
  "Upgrade: websocket",
  "Trailer: X-T",
  "Hypercore-Hop: not-here",
  "Hypercore-Hop: \xff",
  "Set-Cookie: a=\xe9\xff",
  "X-Empty:",
  "X : space before the colon",
  " folded",
  ": no name",
  "no colon",
  "X-Nul: a\0b",
  "X-Cr: a\rb",
  "__proto__: 1",
  "constructor: 1",
  "Date: x",
  "Keep-Alive: timeout=0",
];

const BODIES = [
  "hello",
  "",
  "5\r\nhello\r\n0\r\n\r\n",
  "5\r\nhello\r\n0\r\nX-T: 1\r\nContent-Length: 1\r\n\r\n",
  "5 \r\nhello\r\n0\r\n\r\n",
  "ffffffffffffffff\r\nhello",
  "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
  "x".repeat(70_000),
];

function pick<T>(random: Random, of: readonly T[]): T {
  return of[random.int(of.length)];
}

/** Returns a malformed response: valid parts in random order with some bytes changed. */
function hostileAnswer(random: Random): string {
  const end = random.float() < 0.8 ? "\r\n" : "\n";
  const line = pick(random, LINES).replace("STATUS", String(random.int(1_000)).padStart(3, "0"));
  const fields = Array.from({ length: random.int(5) }, () => pick(random, FIELDS) + end).join("");
  let answer = line + end + fields + end + pick(random, BODIES);
  if (random.float() < 0.2) answer = "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + answer;
  for (let changes = random.float() < 0.3 ? random.int(4) : 0; changes > 0; changes--) {
    const at = random.int(answer.length);
    answer = answer.slice(0, at) + String.fromCharCode(random.int(256)) + answer.slice(at + 1);
  }
  return random.float() < 0.1 ? answer.slice(0, random.int(answer.length)) : answer;
}

Deno.test("malformed responses neither crash a worker nor affect other clients", async (t) => {
  const seed = SEED;
  const random = seededRandom(seed);
  await using stack = new AsyncDisposableStack();
  const hostile = stack.use(
    new TestUpstream(async (connection) => {
      // Some responses are sent before the request was read.
      if (random.float() < 0.9) await connection.until(/\r\n\r\n/);
      const answer = hostileAnswer(random);
      const cut = random.int(answer.length + 1);
      await connection.send(answer.slice(0, cut));
      if (random.float() < 0.3) await new Promise((resolve) => setTimeout(resolve, 1));
      await connection.send(answer.slice(cut));
    }),
  );
  const good = stack.use(new TestUpstream(echo));
  const log = recordingLog(), port = freePort();
  const limits = { responseTimeoutMs: 60_000 };
  const owner = stack.use(await TestNode.open({ node: "b", address: "127.0.0.2", port, log, limits }));
  const other = stack.use(await TestNode.open({ node: "a", address: "127.0.0.1", port, log, limits }));
  const routes = (
    upstream: (to: { port: number }) => ReturnType<typeof local> | ReturnType<TestNode["asUpstream"]>,
  ) => [
    { id: "hostile", aliases: [], hostPort: port, upstream: upstream(hostile) },
    { id: "good", aliases: [], hostPort: port, upstream: upstream(good) },
  ];
  assert.deepEqual(await owner.proxy.apply(routes(local)), []);
  assert.deepEqual(await other.proxy.apply(routes(() => owner.asUpstream())), []);

  for (const [route, hostname] of [["local", "127.0.0.2"], ["remote", "127.0.0.1"]]) {
    await t.step(`${route}, seed ${seed}`, async () => {
      // Connections that must stay usable throughout the test.
      using client = await RawConnection.open(port, hostname);
      const session = http2.connect(`http://${hostname}:${port}`);
      await once(session, "connect");
      const checkOthers = async () => {
        await client.send("POST /1 HTTP/1.1\r\nHost: good\r\nContent-Length: 3\r\n\r\nabc");
        assert.match(await client.until(/abc$/), /^HTTP\/1\.1 200 /);
        const { headers, body } = await answerOf(session.request({ ":path": "/2", ":authority": "good" }));
        assert.equal(headers[":status"], 200);
        assert.match(body, /^GET \/2 /);
      };
      const method = () => pick(random, ["GET", "HEAD", "POST", "OPTIONS"]);
      for (let round = 0; round < ROUNDS; round++) {
        using asking = await RawConnection.open(port, hostname);
        await asking.send(`${method()} / HTTP/1.1\r\nHost: hostile\r\nConnection: close\r\n\r\n`);
        const stream = session.request({ ":method": method(), ":path": "/", ":authority": "hostile" });
        stream.on("error", () => {});
        const closed = new Promise((resolve) => stream.on("close", resolve));
        stream.resume();
        stream.end();
        await Promise.all([asking.rest(), closed]);
        if (round % 10 === 0) await checkOthers();
      }
      await checkOthers();
      session.close();
    });
  }
  for (const { proxy } of [owner, other]) assert.equal((await proxy.stats()).faults, 0);
  assert.deepEqual(log.lines, []);
  assert.match(
    await exchangeRaw(port, "GET / HTTP/1.1\r\nHost: good\r\nConnection: close\r\n\r\n"),
    /^HTTP\/1\.1 200 /,
  );
});
