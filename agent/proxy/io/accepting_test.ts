import assert from "node:assert/strict";
import { freePort } from "../../../tests/support/free_port.ts";
import { HopMembers } from "../hop/members.ts";
import { WindowBudget } from "../hop/mux/windows.ts";
import { HopListener } from "../hop/listener.ts";
import { makeNodeCertificate } from "../hop/test_node.ts";
import { Listeners } from "../listeners.ts";
import { RouteTable } from "../routing/route_table.ts";
import { Sites } from "../tls/sites.ts";
import { whenFree } from "./accepting.ts";

/** Options of listeners that get no connections. */
const sites = new Sites({ domains: [] }, { plainPorts: [], httpsPort: 443 });
const routes = new RouteTable([]);
const UNUSED = {
  context: { sites, routes } as never,
  maxConnections: 1,
  workers: 1,
};
const HOST = "127.0.0.1";

Deno.test("binding is retried for a port in use, and fails immediately for other errors", async () => {
  let tries = 0;
  const failing = (times: number, error: Error) => () => {
    if (++tries > times) return "bound";
    throw error;
  };
  const inUse = new Deno.errors.AddrInUse("in use");
  assert.equal(await whenFree(failing(3, inUse)), "bound");
  assert.equal(tries, 4);
  await assert.rejects(whenFree(failing(Infinity, inUse)), inUse);
  tries = 0;
  const denied = new Deno.errors.PermissionDenied("denied");
  await assert.rejects(whenFree(failing(Infinity, denied)), denied);
  assert.equal(tries, 1);
});

Deno.test("workers retry host ports and hop ports that are briefly in use", async () => {
  const port = freePort();
  const listeners = new Listeners({ ...UNUSED, bindHosts: [HOST] });
  assert.deepEqual(await whileInUse(port, () => listeners.apply([port])), []);
  await listeners.stop(0);
  const hops = new HopListener({
    ...UNUSED,
    members: new HopMembers(),
    maxOpenings: 1,
    budget: new WindowBudget(),
  });
  const certificate = await makeNodeCertificate();
  const identity = { node: "a", members: {}, certificate, bindHosts: [HOST], port: freePort() };
  await whileInUse(identity.port, () => hops.setIdentity(identity));
  await hops.stop(0);
});

/** Keeps a port in use until `open` has failed once. */
async function whileInUse<T>(port: number, open: () => Promise<T>): Promise<T> {
  const poolUser = Deno.listen({ hostname: HOST, port });
  const opened = open();
  // The first attempt takes only microtasks; the retry follows after a longer timer than this one.
  await new Promise((resolve) => setTimeout(resolve, 0));
  poolUser.close();
  return await opened;
}
