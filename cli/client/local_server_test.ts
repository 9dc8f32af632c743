import assert from "node:assert/strict";
import { against } from "../testing/against.ts";
import { serveFakeApi } from "../testing/fake_api.ts";
import { runCli } from "../testing/run_cli.ts";
import { openHttp2Api } from "./http2_api.ts";
import { portOwners, type ServerAddress } from "../port_owners.ts";

const STRANGER = 54_321;

Deno.test("a token goes only to a port on loopback that root or the user has opened", async () => {
  let calls = 0;
  const list = () => {
    calls++;
    return { states: [] };
  };
  const listWith = (owners: number[]) =>
    against({ token: "marker", cluster: { list } }, ["list"], {
      env: { HYPERCORE_TOKEN: "marker" },
      portOwners: () => owners,
    });
  assert.match((await listWith([STRANGER])).err, /^hypercore: Cannot send a token to .* user 54321, /);
  assert.match((await listWith([0, STRANGER])).err, /user 54321/);
  assert.match((await listWith([])).err, /cannot be identified/);
  assert.equal(calls, 0);
  assert.equal((await listWith([0])).code, 0);
  assert.equal((await listWith([Deno.uid()!])).code, 0);
});

Deno.test("the remote end of ssh does not connect a client to another user's port", async () => {
  await using api = await serveFakeApi({});
  const { out, err } = await runCli(["node", "dial-stdio", "--api", api.address], {
    portOwners: () => [STRANGER],
  });
  assert.equal(out, "");
  assert.match(err, /user 54321/);
});

Deno.test("a forwarded call checks the server before it sends its headers", async () => {
  await using api = await serveFakeApi({});
  const checkServer = ({ hostname, port }: ServerAddress) => {
    throw new Error(`rejected ${hostname}:${port}`);
  };
  const http2 = openHttp2Api(new URL(`http://${api.address}`), { env: {}, interceptors: [], checkServer });
  await assert.rejects(http2.request("/any", {}), { message: `rejected ${api.address}` });
});

Deno.test("the owner of a port is found only for the address that it listens on", () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const { port } = listener.addr;
  assert.deepEqual(portOwners({ hostname: "127.0.0.1", port }), [Deno.uid()]);
  assert.deepEqual(portOwners({ hostname: "::ffff:127.0.0.1", port }), [Deno.uid()]);
  assert.deepEqual(portOwners({ hostname: "127.0.0.2", port }), []);
});
