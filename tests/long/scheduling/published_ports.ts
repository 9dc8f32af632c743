import assert from "node:assert/strict";
import { TestLan } from "../../support/lan.ts";
import type { LiveCluster } from "../../e2e/support/live_cluster.ts";

/** A service on n3 that echoes at port 7, and answers at port 25 with the addresses of its connections. */
const COMPOSE = `
services:
  echo:
    image: test/web:1
    command: [sh, -c, "nc -ll -p 7 -e cat & exec nc -ll -p 25 -e busybox netstat -tn"]
    cpus: 0.1
    stop_signal: SIGKILL
    healthcheck: { test: "nc 127.0.0.1 25 </dev/null && nc 127.0.0.1 7 </dev/null" }
    deploy: { placement: { constraints: [node.hostname == n3] } }
    ports:
      - 8000:7
      - 53:25
      - 53:25/udp
      - 127.0.0.1:2525:25
      - 20000-20999:20000-20999/udp
      - { published: 2007, target: 7, x-hypercore: { proxy_protocol: true } }
`;

/** Checks the published ports of a Compose file on three agents that have the image `test/web:1`. The machine of n1 is the client. */
export async function checkPublishedPorts(cluster: LiveCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const [n1, n2, n3] = cluster.agents,
    [client, entry, home] = [0, 1, 2].map((index) => TestLan.address(index));
  await Deno.writeTextFile(`${n1.dir}/ports.yaml`, COMPOSE);
  await n1.ok("deploy", "--file", `${n1.dir}/ports.yaml`, "--project-name", "ports");
  stack.defer(async () => void await n1.ok("remove", "ports"));
  const ask = async (host: string, port: number, stdin = "") =>
    (await n1.host.runCommand({
      program: "busybox",
      args: ["nc", "-w", "20", host, `${port}`],
      stdin,
      timeoutMs: 60_000,
    })).stdout;
  await cluster.until(
    "n1 and n2 forward",
    // A node opens its relays after it has written the kernel's rules.
    async () => await ask(entry, 2007) !== "" && await ask("127.0.0.1", 2525) !== "",
  );
  const connections = await ask(entry, 53);
  assert.ok(connections !== "" && !connections.includes(`${client}:`), connections);
  await cluster.until("n3 forwards", async () => await ask(home, 2007) !== "");
  assert.ok((await ask(home, 53)).includes(`${client}:`));
  assert.equal(await ask(home, 2525), "");
  assert.match(await ask(entry, 2007, "data"), /^\r\n\r\n.\r\nQUIT\n[^]+data$/);
  assert.match(await n1.ok("list"), /20000-20999:20000-20999\/udp/);

  const request = "GET http://example.org/ HTTP/1.1\r\nProxy-Connection: keep-alive\r\n\r\n";
  const open = stack.use(
    n1.host.spawn("busybox", ["nc", entry, "8000"], { stdin: "piped", stdout: "piped" }),
  );
  const input = stack.adopt(open.stdin.getWriter(), (writer) => writer.close());
  const output = stack.adopt(open.stdout.getReader(), (reader) => reader.cancel());
  const assertEchoes = async () => {
    await input.write(new TextEncoder().encode(request));
    assert.equal(new TextDecoder().decode((await output.read()).value), request, "the open connection");
    assert.equal(await ask(entry, 8000, request), request, "a new connection");
  };
  await assertEchoes();
  await n3.end("SIGTERM");
  await assertEchoes();
  await n2.end("SIGKILL");
  await assertEchoes();
  await Promise.all([n2.run(), n3.run()]);
  await cluster.isWhole();
  await cluster.until("n2 forwards", async () => await ask(entry, 2007) !== "");
  await assertEchoes();
}
