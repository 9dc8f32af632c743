import assert from "node:assert/strict";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { openProxy } from "../mod.ts";
import { RawConnection, recordingLog } from "../testing/support.ts";
import { proxyHeader } from "./proxy_protocol.ts";

/** Starts nginx, which expects the PROXY protocol and responds with both ends that it names. */
async function startNginx(): Promise<{ port: number } & AsyncDisposable> {
  await using stack = new AsyncDisposableStack();
  const port = freePort(), dir = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const ends = ["addr", "port", "server_addr", "server_port"].map((name) => `$proxy_protocol_${name}`);
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) =>
    `${name}_temp_path ${name};`
  );
  await Deno.writeTextFile(
    `${dir}/nginx.conf`,
    `daemon off; master_process off; pid pid; events {}
    http {
      access_log off; ${paths.join(" ")}
      server { listen 127.0.0.1:${port} proxy_protocol; return 200 "${ends.join(" ")}"; }
    }`,
  );
  stack.use(
    new Deno.Command("/usr/sbin/nginx", { args: ["-p", dir, "-c", "nginx.conf", "-e", "stderr"] }).spawn(),
  );
  await until("nginx listens", () => Deno.stat(`${dir}/pid`).catch(() => undefined));
  return Object.assign(stack.move(), { port });
}

async function endsOf(client: RawConnection): Promise<string> {
  await client.send("GET / HTTP/1.0\r\n\r\n");
  return (await client.rest()).split("\r\n\r\n")[1];
}

Deno.test("nginx learns the addresses of IPv4 and IPv6 clients by the PROXY protocol", async () => {
  await using nginx = await startNginx();
  await using proxy = await openProxy({ bindHosts: ["::"], workers: 1, log: recordingLog() });
  const hostPort = freePort(), targets = [{ id: "web", address: "127.0.0.1" }];
  const published = [{
    hostPort,
    protocol: "tcp",
    port: nginx.port,
    hasProxyProtocol: true,
    targets,
  }] as const;
  assert.deepEqual(await proxy.applyRelays({ published, workloads: [] }), []);
  for (const host of ["127.0.0.7", "::1"]) {
    using client = await RawConnection.open(hostPort, host);
    const { hostname, port } = client.conn.localAddr as Deno.NetAddr;
    assert.equal(await endsOf(client), `${hostname} ${port} ${host} ${hostPort}`);
  }
  for (const hostname of ["2001:db8::", "2001:db8::a:ff01", "2001:db8:1:2:3:4:5:6"]) {
    using client = await RawConnection.open(nginx.port);
    const end = { transport: "tcp", hostname, port: 65_535 } as const;
    await client.conn.write(proxyHeader({ remoteAddr: end, localAddr: end }));
    assert.equal(await endsOf(client), `${hostname} 65535 ${hostname} 65535`);
  }
});
