import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { followResolvers, hostAddresses, nameServers } from "./node_resolvers.ts";

Deno.test("a node's name servers are read from its resolv.conf", () => {
  const text =
    "# nameserver 10.0.0.9\nnameserver 127.0.0.53\nnameserver ::1\nnameserver x\n nameserver 10.0.0.1\n";
  assert.deepEqual(nameServers(text), ["127.0.0.53", "::1", "10.0.0.1"]);
  assert.deepEqual(nameServers("nameserver fe80::1%br_lan # the router\n"), ["fe80::1%br_lan"]);
});

Deno.test("the name server learns of each change of the node's files once", async () => {
  using time = new FakeTime();
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (path) => Deno.removeSync(path, { recursive: true }));
  const sent: unknown[] = [];
  stack.use(
    followResolvers(
      { setNames: (change) => Promise.resolve(void sent.push(change)) },
      { dir, log: silentLog },
    ),
  );
  Deno.writeTextFileSync(`${dir}/hosts`, "192.0.2.9 nas");
  await time.tick(5_000);
  const servers = ["127.0.0.1"];
  assert.deepEqual(sent, [{ servers, hosts: [] }, { servers, hosts: [["nas", ["192.0.2.9"]]] }]);
});

Deno.test("a node's hosts file counts without the addresses that are local to it", () => {
  const text = `127.0.1.1 own\n::1 own\n0.0.0.0 blocked\nff02::1 all\nfe80::1%eth0 near\n::ffff:127.0.0.1 own
    # 192.0.2.1 old\nx y\n192.0.2.9\tNAS nas.lan # own\n192.0.2.9 nas\n2001:DB8:0::9 nas`;
  const expected = { nas: ["192.0.2.9", "2001:db8::9"], "nas.lan": ["192.0.2.9"] };
  assert.deepEqual(Object.fromEntries(hostAddresses(text)), expected);
});
