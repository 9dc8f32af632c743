import assert from "node:assert/strict";
import { freePort } from "../../tests/support/free_port.ts";
import { until } from "../../tests/support/until.ts";
import { local, pair, TestNode } from "./hop/test_node.ts";
import { echo, RawConnection, TestUpstream } from "./testing/support.ts";

/** Address of the node whose proxy is replaced, and of one that forwards to it. */
const [OWN, OTHER] = ["127.0.0.2", "127.0.0.1"];
const BEGINNING = "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9\r\n\r\nfirst";

Deno.test("a proxy that takes over the ports fails no request, and cuts no upload", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream, { workers: 2 });
  const { b: old, port } = nodes, hostPort = freePort(), targets = [{ id: "app", address: "127.0.0.1" }];
  const published = (["tcp", "udp"] as const).map((protocol) => ({
    hostPort,
    protocol,
    port: upstream.port,
    targets,
  }));
  await old.proxy.applyRelays({ published, workloads: [] });
  await using next = await TestNode.open({ address: OWN, port, workers: 2, alone: true });
  const takeOver = async () => {
    next.proxy.inheritPorts(old.proxy.offerPorts());
    await old.proxy.closeUdpPorts();
    await next.serve(local(upstream));
    await next.proxy.setHop(old.identity);
    assert.deepEqual(await next.proxy.applyRelays({ published, workloads: [] }), []);
    await old.proxy.retire();
  };

  await using stack = new AsyncDisposableStack();
  const ways = [[port, OWN], [port, OTHER], [hostPort, OWN]] as const;
  const uploads = await Promise.all(
    ways.map(async ([to, host]) => stack.use(await RawConnection.open(to, host))),
  );
  for (const upload of uploads) await upload.send(BEGINNING);
  // Deno's own HTTP/2 client gives up its open streams after a GOAWAY.
  const flags = "-s --noproxy * --http2-prior-knowledge -H Host:app -H Content-Length:9 -T -".split(" ");
  await using curl = new Deno.Command("curl", {
    args: [...flags, `${OWN}:${port}`],
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const body = curl.stdin.getWriter();
  await body.write(new TextEncoder().encode("first"));
  await until("all uploads have begun", () => upstream.accepted === uploads.length + 1);
  let isOver = false;
  const visitors = ways.flatMap(([to, host]) =>
    [1, Infinity].map(async (perConnection) => {
      while (!isOver) {
        await post(await RawConnection.open(to, host), (sent) => !isOver && sent < perConnection);
      }
    })
  );
  const served = async () => (await next.proxy.stats()).hops.received > 0;
  const takenOver = takeOver().then(() => until("the other node uses the new proxy", served));
  await Promise.all([...visitors, takenOver.finally(() => isOver = true)]);
  await body.write(new TextEncoder().encode("last"));
  await body.close();
  assert.match(await new Response(curl.stdout).text(), /firstlast$/);
  for (const upload of uploads) {
    assert.ok(await old.proxy.isBusy());
    await finish(upload);
    upload[Symbol.dispose]();
  }
  await until("the old proxy is done", async () => !await old.proxy.isBusy());
});

/** Sends requests on a connection until a response ends it. Unlike most clients, it repeats none if the connection is closed under it. */
async function post(connection: RawConnection, goesOn: (sent: number) => boolean): Promise<void> {
  using _closing = connection;
  (connection.conn as Deno.TcpConn).setNoDelay(true);
  for (let sent = 0; goesOn(sent); sent++) {
    await connection.send(BEGINNING);
    if (/connection: close/i.test(await finish(connection))) return;
  }
}

/** Completes a request, and returns the head of its response, which must be a success. */
async function finish(connection: RawConnection): Promise<string> {
  await connection.send("last");
  const head = await connection.until(/\r\n\r\n/);
  assert.match(head, /^HTTP\/1\.1 200 /);
  await connection.until(/firstlast/);
  return head;
}
