import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { PortProber } from "../probe/port_prober.ts";
import { SocketListing } from "./socket_listing.ts";

Deno.test("the servers' sockets of a namespace are listed, also in several parts", async () => {
  await using host = await TestHost.create();
  using stack = new DisposableStack();
  const [prober, sockets] = [new PortProber(), new SocketListing()];
  const { netnsPath } = host;
  prober.within(netnsPath, () => {
    for (const [port, hostname] of ["0.0.0.0", "::", "::ffff:127.0.0.1"].entries()) {
      stack.use(Deno.listen({ hostname, port: 80 + port }));
    }
    for (let port = 1; port <= 500; port++) {
      stack.adopt(Deno.listenDatagram({ transport: "udp", hostname: "::1", port }), (each) => each.close());
    }
  });
  assert.deepEqual(
    sockets.servers(netnsPath, "tcp").map(({ host, port }) => `${port} ${host}`).sort(),
    ["80 0.0.0.0", "81 ::", "82 127.0.0.1"],
  );
  assert.equal(sockets.servers(netnsPath, "udp").length, 500);
  assert.deepEqual(["::1", "fd00::1"].map((address) => sockets.hasAddress(netnsPath, address)), [
    true,
    false,
  ]);
  assert.throws(() => sockets.servers(`${netnsPath}-gone`, "tcp"), /Cannot enter/);
});
