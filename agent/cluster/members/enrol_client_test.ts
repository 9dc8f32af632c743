import assert from "node:assert/strict";
import tls from "node:tls";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { EnrolRequestSchema, EnrolResponseSchema } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { DEADLINE_MS } from "../../../tests/support/until.ts";
import type { HostPort } from "../../config.ts";
import { PROTOCOL } from "../peer/handshake/dial.ts";
import { EnrolError, type EnrolOptions, requestEnrolment } from "./enrol_client.ts";
import { MAX_RESPONSE_BYTES, readFrame, writeFrame } from "./enrol_protocol.ts";
import type { EnrolServerOptions } from "./enrol_server.ts";
import { joinTokenKey, newJoinToken } from "./join_token.ts";
import { listenForEnrolment, TestMember } from "./test_member.ts";

const UNPROVED = /^Error: it could not prove that it is a member of the cluster$/;

/** Returns the part of a server that admits every node, and proves possession of the token with `key`. */
function admitting(key: Uint8Array): Pick<EnrolServerOptions, "enrolled"> {
  return {
    enrolled: {
      isDenied: () => false,
      isMember: () => true,
      hasUseFor: () => true,
      provedKey: () => key,
      redeem: () => Promise.resolve(key),
    },
  };
}

Deno.test("a node accepts no keys from an impostor", async (t) => {
  const [node, member, impostor] = await Promise.all([1, 2, 3].map(() => TestMember.open()));
  const token = newJoinToken();
  const ask = ({ address }: { address: HostPort }, options: Pick<EnrolOptions, "token"> = {}) =>
    requestEnrolment(address, {
      node: { id: node.id, name: "new" },
      identity: node.identity,
      recordsDigest: 0n,
      keysId: { version: 0n, digest: 0n },
      isMember: (nodeId) => nodeId === member.id,
      signal: AbortSignal.timeout(DEADLINE_MS),
      ...options,
    });
  await using genuine = await member.serve(admitting(joinTokenKey(token)));

  await t.step("it accepts those of a member, with or without a token", async () => {
    assert.equal((await ask(genuine, { token })).nodeId, member.id);
    assert.equal((await ask(genuine)).nodeId, member.id);
  });

  await t.step("an address without a route is reported with its IP version", async () => {
    // TCP has no route to a multicast address on any machine.
    await assert.rejects(ask({ address: { host: "ff0e::1", port: 7946 } }), /no route to it over IPv6$/);
  });

  await t.step("a server that does not know the token and is no member", async () => {
    await using server = await impostor.serve(admitting(joinTokenKey(newJoinToken())));
    await assert.rejects(ask(server, { token }), UNPROVED);
    await assert.rejects(ask(server), UNPROVED);
  });

  await t.step("a server that claims the id of a member, even with the token", async () => {
    await using server = await impostor.serve({ nodeId: member.id, ...admitting(joinTokenKey(token)) });
    await assert.rejects(ask(server, { token }), UNPROVED);
    await assert.rejects(ask(server), UNPROVED);
  });

  await t.step("a refusal in the name of a member is not attributed to it", async () => {
    await using server = await impostor.serve({ nodeId: member.id });
    await impostor.deny(node);
    await assert.rejects(ask(server), new EnrolError("denied", undefined));
  });

  await t.step("a server that relays the connection to a member", async () => {
    await using relay = await listenForEnrolment((socket) => {
      const options = { ...genuine.address, rejectUnauthorized: false, ALPNProtocols: [PROTOCOL.enrolment] };
      const onward = tls.connect(options).on("error", () => {});
      socket.on("close", () => onward.destroy()).pipe(onward).pipe(socket);
    });
    // The proofs of both ends are valid only for their own connection, so the member sends no keys.
    await assert.rejects(ask(relay, { token }), new EnrolError("identity", undefined));
  });
});

Deno.test("a node with a newer protocol is not enrolled, and is told why", async () => {
  await using server = await (await TestMember.open()).serve();
  const socket = tls.connect({
    ...server.address,
    rejectUnauthorized: false,
    ALPNProtocols: [PROTOCOL.enrolment],
  });
  try {
    writeFrame(
      socket,
      toBinary(EnrolRequestSchema, create(EnrolRequestSchema, { protocol: FORMATS.protocol + 1 })),
    );
    const bytes = await readFrame(socket, {
      maxBytes: MAX_RESPONSE_BYTES,
      signal: AbortSignal.timeout(DEADLINE_MS),
    });
    const { refusal, keys } = fromBinary(EnrolResponseSchema, bytes);
    assert.deepEqual([refusal, keys], ["version", undefined]);
  } finally {
    socket.destroy();
  }
});
