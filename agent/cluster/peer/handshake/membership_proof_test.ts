import assert from "node:assert/strict";
import { testIdentity } from "./test_identity.ts";
import { ClientProof, type ProofOptions, ServerProof, type Step } from "./membership_proof.ts";
import {
  bodyLength,
  decodeMessage,
  encodeMessage,
  HANDSHAKE_VERSION,
  HandshakeError,
  HEADER_BYTES,
  MAX_BODY_BYTES,
  MAX_SIGNED_BODY_BYTES,
  REFUSAL_NAMES,
  refusalCode,
  refusalOf,
} from "./messages.ts";
import { MAX_KEYS, PeerKeys } from "./peer_keys.ts";
import type { ChannelBinding } from "./transcript.ts";

const [K1, K2, K3] = [1, 2, 3].map((fill) => new Uint8Array(32).fill(fill));
const BINDING: ChannelBinding = {
  protocol: "h2",
  clientExporter: new Uint8Array(32).fill(7),
  serverExporter: new Uint8Array(32).fill(8),
  serverFingerprint: new Uint8Array(32).fill(9),
};

type Side = Partial<Omit<ProofOptions, "binding">> & {
  binding?: Partial<ChannelBinding>;
  expectedId?: string;
};

Deno.test("two members authenticate each other", () => {
  const { client, server } = run({}, {});
  assert.deepEqual(client, { kind: "done", peerId: "b", key: K1 });
  assert.deepEqual(server, { kind: "done", peerId: "a", key: K1 });
});

Deno.test("a member cannot claim the id of another one", () => {
  const forged = { identity: testIdentity("c") };
  assert.deepEqual(refusals(run(forged, {})), { client: ["identity", "peer"], server: ["identity", "us"] });
  assert.deepEqual(refusals(run({}, forged)).client, ["identity", "us"]);
  assert.deepEqual(refusals(run({ ...forged, keys: [] }, { keys: [] })).server, ["identity", "us"]);
});

Deno.test("two nodes without a key accept each other", () => {
  const { client, server, wire } = run({ keys: [] }, { keys: [] });
  assert.equal(client.kind, "done");
  assert.equal(server.kind, "done");
  assert.deepEqual(wire.map((bytes) => decodeMessage(bytes)?.type), [
    "hello",
    "challenge",
    "proof",
    "accept",
  ]);
  assert.equal(wire[3][HEADER_BYTES], 0);
});

Deno.test("nodes with and without a key refuse each other with a reason", () => {
  const withoutKey = run({ keys: [] }, {});
  assert.deepEqual(refusals(withoutKey), { client: ["key-needed", "peer"], server: ["key-needed", "us"] });
  const withKey = run({}, { keys: [] });
  assert.deepEqual(refusals(withKey), { client: ["no-key", "peer"], server: ["no-key", "us"] });
});

Deno.test("a client with a key refuses a server that requires none", () => {
  const client = makeClient({});
  client.start();
  const challenge = encodeMessage({
    type: "challenge",
    version: HANDSHAKE_VERSION,
    introduction: { keyed: false, nonce: new Uint8Array(32), nodeId: "b" },
  });
  assert.deepEqual(client.receive(challenge), { kind: "failed", refusal: "no-key", by: "us" });
});

Deno.test("a client with another key is refused", () => {
  assert.deepEqual(refusals(run({ keys: [K2] }, {})), { client: ["proof", "peer"], server: ["proof", "us"] });
});

Deno.test("any key of the ring authenticates during a rotation", () => {
  for (const keys of [[K1, K2], [K2, K1], [K3, K2, K1]]) {
    const { client, server } = run({ keys: [keys[0], K3] }, { keys: keys.toReversed() });
    assert.deepEqual(client, { kind: "done", peerId: "b", key: keys[0] });
    assert.deepEqual(server, { kind: "done", peerId: "a", key: keys[0] });
  }
  assert.deepEqual(refusals(run({ keys: [K3, K1] }, { keys: [K1] })).server, ["proof", "us"]);
});

Deno.test("a proof is invalid on any other connection", () => {
  const other = new Uint8Array(32).fill(1);
  const changes: Partial<ChannelBinding>[] = [
    { protocol: "hypercore-proxy/3" },
    { clientExporter: other },
    { serverExporter: other },
    { serverFingerprint: other },
    { clientExporter: new Uint8Array(), serverExporter: new Uint8Array() },
    { clientExporter: BINDING.serverExporter, serverExporter: BINDING.clientExporter },
    // The proof covers the lengths of the parts, not only their concatenated bytes.
    { protocol: "h2\x07", clientExporter: BINDING.clientExporter.subarray(1) },
  ];
  for (const binding of changes) {
    assert.deepEqual(refusals(run({}, { binding })).server, ["proof", "us"], JSON.stringify(binding));
  }
});

Deno.test("a flipped bit in any handshake message ends the handshake", () => {
  const { wire } = run({}, {});
  for (const [index, message] of wire.entries()) {
    for (let bit = 0; bit < message.length * 8; bit++) {
      const changed = message.slice();
      changed[bit >> 3] ^= 1 << (bit & 7);
      const result = run({}, {}, { replace: (at) => at === index ? changed : undefined });
      assert.equal(result.client.kind, "failed", `message ${index}, bit ${bit}`);
      // The server sends the last message after it has accepted the client.
      if (index < 3) assert.notEqual(result.server.kind, "done", `message ${index}, bit ${bit}`);
    }
  }
});

Deno.test("a replayed handshake is refused", () => {
  const { wire } = run({}, {});
  const server = makeServer({ nonce: new Uint8Array(32).fill(0x55) });
  server.receive(wire[0]);
  assert.deepEqual(failure(server.receive(wire[2])), ["proof", "us"]);

  const client = makeClient({ nonce: new Uint8Array(32).fill(0x66) });
  client.start();
  assert.equal(client.receive(wire[1]).kind, "read");
  assert.deepEqual(failure(client.receive(wire[3])), ["proof", "us"]);
});

Deno.test("a reflected proof is refused", () => {
  const client = makeClient({});
  client.start();
  const challenge = makeServer({}).receive((makeClient({}).start() as { send: Uint8Array }).send);
  const proof = client.receive((challenge as { send: Uint8Array }).send) as { send: Uint8Array };
  const decoded = decodeMessage(proof.send);
  assert(decoded?.type === "proof");
  const reflected = encodeMessage({ ...decoded, type: "accept" });
  assert.deepEqual(failure(client.receive(reflected)), ["proof", "us"]);
});

Deno.test("proofs cannot be relayed between connections", () => {
  const [near, far] = [1, 2].map((fill) => ({ ...BINDING, clientExporter: new Uint8Array(32).fill(fill) }));
  assert.deepEqual(refusals(run({ binding: near }, { binding: far })), {
    client: ["proof", "peer"],
    server: ["proof", "us"],
  });
  // A proof is bound to its connection by the TLS exporters, even if the attacker has the same certificate.
  const client = makeClient({ binding: near }), server = makeServer({ binding: far });
  const challenge = server.receive((client.start() as { send: Uint8Array }).send) as { send: Uint8Array };
  client.receive(challenge.send);
  const own = run({ binding: far }, { binding: far });
  assert.deepEqual(failure(client.receive(own.wire[3])), ["proof", "us"]);
});

Deno.test("a client refuses a response from another node", () => {
  assert.deepEqual(refusals(run({ expectedId: "c" }, {})).client, ["wrong-node", "us"]);
});

Deno.test("handshake messages out of order are refused", () => {
  const { wire } = run({}, {});
  const [hello, challenge, proof, accept] = wire;
  for (const first of [challenge, proof, accept]) {
    assert.deepEqual(failure(makeServer({}).receive(first)), ["malformed", "us"]);
  }
  const server = makeServer({});
  server.receive(hello);
  assert.deepEqual(failure(server.receive(hello)), ["malformed", "us"]);
  assert.deepEqual(failure(server.receive(proof)), ["malformed", "us"]);

  const client = makeClient({});
  client.start();
  assert.deepEqual(failure(client.receive(accept)), ["malformed", "us"]);
  assert.deepEqual(failure(client.receive(challenge)), ["malformed", "us"]);
});

Deno.test("an empty proof is refused in a cluster with a key", () => {
  const server = makeServer({});
  server.receive((makeClient({}).start() as { send: Uint8Array }).send);
  const empty = encodeMessage({ type: "proof", mac: new Uint8Array(), identity: Uint8Array.of(1) });
  assert.deepEqual(failure(server.receive(empty)), ["proof", "us"]);
});

Deno.test("an unknown handshake version is reported as such", () => {
  const hello = encodeMessage({
    type: "hello",
    version: HANDSHAKE_VERSION + 1,
    introduction: { keyed: true, nonce: new Uint8Array(32), nodeId: "a" },
  });
  assert.deepEqual(failure(makeServer({}).receive(hello)), ["version", "us"]);
  const client = makeClient({});
  client.start();
  assert.deepEqual(failure(makeServer({}).receive(hello.with(HEADER_BYTES, 1))), ["version", "us"]);
  hello[0] = 2;
  assert.deepEqual(failure(client.receive(hello)), ["version", "us"]);
});

Deno.test("handshake messages with invalid lengths or ids are refused", () => {
  assert.equal(bodyLength(Uint8Array.of(1, MAX_BODY_BYTES >> 8, MAX_BODY_BYTES & 0xff)), MAX_BODY_BYTES);
  assert.equal(
    bodyLength(Uint8Array.of(1, (MAX_BODY_BYTES + 1) >> 8, (MAX_BODY_BYTES + 1) & 0xff)),
    undefined,
  );
  assert.equal(bodyLength(Uint8Array.of(0, 0, 1)), undefined);
  assert.equal(bodyLength(Uint8Array.of(6, 0x7f, 0xff)), MAX_SIGNED_BODY_BYTES);
  assert.equal(bodyLength(Uint8Array.of(6, 0x80, 0)), undefined);
  assert.equal(bodyLength(Uint8Array.of(8, 0, 1)), undefined);
  assert.equal(bodyLength(Uint8Array.of(1, 0)), undefined);
  const { wire } = run({}, {});
  for (let length = 0; length < wire[0].length; length++) {
    assert.equal(decodeMessage(wire[0].subarray(0, length)), undefined);
    const shortened = wire[0].slice(0, length);
    if (length >= HEADER_BYTES) shortened[2] = length - HEADER_BYTES;
    assert.equal(decodeMessage(shortened), undefined);
  }
  for (const nodeId of ["", "a b", "a\n", "é", "x".repeat(129)]) {
    const introduction = { keyed: true, nonce: new Uint8Array(32), nodeId };
    assert.throws(() => encodeMessage({ type: "hello", version: 1, introduction }), /the id or the nonce/);
  }
  const evil = wire[0].slice();
  evil[evil.length - 1] = 0x0a;
  assert.equal(decodeMessage(evil), undefined);
});

Deno.test("derived keys differ from the cluster's keys and are bounded", () => {
  const derived = new PeerKeys(() => [K1, K2]).current();
  assert.equal(derived.length, 2);
  assert.deepEqual(derived.map((key) => key.length), [32, 32]);
  assert.notDeepEqual(derived[0], K1);
  assert.notDeepEqual(derived[0], derived[1]);
  // Computed by HKDF-SHA-256 of OpenSSL 3, so that an incompatible change is detected.
  assert.equal(derived[0].toHex(), KNOWN_KEY);
  const many = Array.from({ length: MAX_KEYS + 1 }, (_, i) => new Uint8Array(32).fill(i));
  assert.equal(new PeerKeys(() => many).current().length, MAX_KEYS);
  assert.deepEqual(new PeerKeys(() => []).current(), []);
});

Deno.test("the wire format of the handshake is unchanged", () => {
  const keys = new PeerKeys(() => [K1]).current();
  const wire = run({ keys }, { keys }).wire.map((bytes) => bytes.toHex());
  assert.deepEqual(wire.slice(0, 2), KNOWN_WIRE);
  assert.deepEqual(wire.slice(2).map((hex) => hex.slice(0, 2)), ["06", "07"]);
});

Deno.test("each refusal has a unique code and a message", () => {
  for (const name of REFUSAL_NAMES) {
    assert.equal(refusalOf(refusalCode(name)), name);
    assert.match(new HandshakeError(name, "us").message, /^(it|its|the|another) /);
    assert.match(new HandshakeError(name, "peer").message, /^it rejected the connection: /);
  }
  assert.equal(refusalOf(200), "malformed");
});

const KNOWN_KEY = "f0f6866a524b288df5036a581d80577e46da17a9652f1c3fc89c6c5951961775";
const KNOWN_WIRE = [
  "0100230401010101010101010101010101010101010101010101010101010101010101010161",
  "0200230401020202020202020202020202020202020202020202020202020202020202020262",
];

function makeClient({ expectedId = "b", ...side }: Side): ClientProof {
  return new ClientProof(options("a", 1, side), expectedId);
}

function makeServer(side: Side): ServerProof {
  return new ServerProof(options("b", 2, side));
}

function options(nodeId: string, fill: number, { binding, ...side }: Side): ProofOptions {
  const nonce = new Uint8Array(32).fill(fill);
  return {
    nodeId,
    keys: [K1],
    identity: testIdentity(nodeId),
    nonce,
    ...side,
    binding: { ...BINDING, ...binding },
  };
}

/** Exchanges the messages of both sides until none is left. */
function run(clientSide: Side, serverSide: Side, wireOptions: {
  replace?: (index: number) => Uint8Array | undefined;
} = {}): { client: Step; server: Step; wire: Uint8Array[] } {
  const client = makeClient(clientSide), server = makeServer(serverSide);
  const wire: Uint8Array[] = [];
  let last = { client: client.start(), server: { kind: "read" } as Step };
  for (let from: "client" | "server" = "client";;) {
    const { send } = last[from];
    last = { ...last, [from]: without(last[from]) };
    if (send === undefined) return { ...last, wire };
    const arrived = wireOptions.replace?.(wire.length) ?? send;
    wire.push(send);
    from = from === "client" ? "server" : "client";
    last = { ...last, [from]: (from === "client" ? client : server).receive(arrived) };
  }
}

function without({ send: _, ...step }: Step): Step {
  return step;
}

function failure(step: Step): [string, string] | undefined {
  return step.kind === "failed" ? [step.refusal, step.by] : undefined;
}

function refusals({ client, server }: { client: Step; server: Step }) {
  return { client: failure(client), server: failure(server) };
}
