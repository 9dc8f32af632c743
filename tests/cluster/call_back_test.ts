import assert from "node:assert/strict";
import { type EnrolOptions, requestEnrolment } from "../../agent/cluster/members/enrol_client.ts";
import { newJoinToken as unknownToken, parseJoinToken } from "../../agent/cluster/members/join_token.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { DEADLINE_MS } from "../support/until.ts";
import { newJoinToken, startNodes } from "./nodes.ts";

const OWN = "127.0.0.2", OTHER = "127.0.0.3";

Deno.test("a member enrols only a node that it can call back", async (t) => {
  await using cluster = await startNodes(
    ["n1"],
    () => ({ isEnrolled: true, cluster: { key: new Uint8Array(32) } }),
  );
  const [n1] = cluster.nodes, { records, cluster: { membership } } = n1.running;
  const token = parseJoinToken(await newJoinToken(n1));
  /** Asks as a new node that listens on `OWN`, and announces `host`. */
  const join = ({ host = OWN, port = 0 }, changes: Partial<EnrolOptions> = {}) => {
    const identity = memoryIdentity();
    return requestEnrolment(membership.self.address, {
      node: { id: identity.nodeId, name: "new" },
      identity: memoryHandshakeIdentity(identity),
      token,
      addressesFor: () => ({ bind: { host: OWN, port: 0 }, announced: { host, port }, own: [OWN] }),
      recordsDigest: 0n,
      keysId: { version: 0n, digest: 0n },
      isMember: () => false,
      signal: AbortSignal.timeout(DEADLINE_MS),
      ...changes,
    });
  };

  await t.step("a refusal names address, ports and remedy, and stores nothing", async () => {
    const stored = () => ["member/", "subnet/", "join-token/"].map((prefix) => records.list(prefix).length);
    const before = stored();
    await assert.rejects(
      join({ host: OTHER }),
      /at 127\.0\.0\.3 on TCP port \d+, UDP port \d+, TCP port \d+, .* pass --advertise-addr 127\.0\.0\.1,/,
    );
    assert.deepEqual(stored(), before);
  });

  await t.step("the token then still admits a node whose ports answer", async () => {
    const { ownHost, warnings } = await join({});
    assert.deepEqual([ownHost, warnings], [OWN, []]);
  });

  await t.step("without a valid token, nobody makes the member send a packet", async () => {
    const target = Deno.listenDatagram({ transport: "udp", hostname: OTHER, port: 0 });
    try {
      const to = { host: OTHER, port: (target.addr as Deno.NetAddr).port };
      const fresh = parseJoinToken(await newJoinToken(n1));
      for (const bad of [token, unknownToken(), { ...fresh, secret: unknownToken().secret }, undefined]) {
        await assert.rejects(join(to, { token: bad }), { name: "EnrolError" });
      }
      await target.send(Uint8Array.of(1), target.addr);
      assert.deepEqual((await target.receive())[0], Uint8Array.of(1), "it is the first datagram");
      const joining = assert.rejects(join(to, { token: fresh }), { name: "JoinNetworkError" });
      const [mark, member] = await target.receive();
      assert.equal(mark.length, 32, "with one, a call-back arrives");
      // Waiting for a silent port can outlast the request on a slow machine. The closed TCP ports cause the refusal.
      await target.send(mark, member);
      await joining;
    } finally {
      target.close();
    }
  });

  await t.step("a node that names no ports is enrolled", async () => {
    await join({}, { token: parseJoinToken(await newJoinToken(n1)), addressesFor: undefined });
  });
});
