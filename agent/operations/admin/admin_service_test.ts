import assert from "node:assert/strict";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { translateErrors } from "../../rpc/errors.ts";
import { MAX_JOIN_ADDRESSES } from "../../cluster/members/join_address.ts";
import {
  adminService,
  type AdminServiceOptions,
  MAX_QUERY_MS,
  MAX_TOKEN_TTL_MS,
  MAX_TOKEN_USES,
} from "./admin_service.ts";

/** Returns the service with a membership that records its calls. */
function start() {
  const joins: string[][] = [], timeouts: (number | undefined)[] = [];
  const membership = {
    join(addresses: readonly string[]) {
      joins.push([...addresses]);
      return Promise.resolve(addresses.length);
    },
    ask(_name: string, { timeoutMs }: { timeoutMs?: number }) {
      timeouts.push(timeoutMs);
      return Promise.resolve({});
    },
  };
  const options = fake<AdminServiceOptions>({ membership, async prepareJoin() {} });
  const transport = createRouterTransport(
    ({ service }) => void service(ClusterAdminService, adminService(options)),
    { router: { interceptors: [translateErrors(silentLog)] } },
  );
  return { joins, timeouts, client: createClient(ClusterAdminService, transport) };
}

Deno.test("rule 8: the number of addresses per join is limited", async () => {
  const { client, joins } = start();
  const addresses = Array.from({ length: MAX_JOIN_ADDRESSES + 1 }, (_, i) => `n${i}:7946`);
  await assert.rejects(
    client.join({ addresses }),
    /\[invalid_argument\] Cannot join: 65 addresses are given, at most 64 are allowed$/,
  );
  assert.deepEqual(joins, []);
  assert.equal((await client.join({ addresses: addresses.slice(1) })).joined, MAX_JOIN_ADDRESSES);
});

Deno.test("rule 8: the duration of a query is limited", async () => {
  const { client, timeouts } = start();
  const ask = async (timeoutMs: number) => {
    for await (const _ of client.query({ name: "ask", timeoutMs }));
  };
  await assert.rejects(
    ask(MAX_QUERY_MS + 1),
    /\[invalid_argument\] Cannot accept timeout_ms "600001": the maximum is 600000$/,
  );
  await ask(MAX_QUERY_MS);
  assert.deepEqual(timeouts, [MAX_QUERY_MS]);
});

Deno.test("rule 8: a join token is limited in time and number of nodes", async () => {
  const { client } = start();
  for (const [ttlMs, uses] of [[MAX_TOKEN_TTL_MS + 1, 1], [1, MAX_TOKEN_USES + 1], [0, 1], [1, 0]]) {
    const creating = client.createJoinToken({ ttlMs: BigInt(ttlMs), uses });
    await assert.rejects(creating, /\[invalid_argument\] Cannot create a join token: /);
  }
});
