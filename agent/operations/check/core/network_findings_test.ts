import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  FirewallBlockSchema,
  ProbeResultSchema,
} from "../../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { ClosedPortSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { networkFindings } from "./network_findings.ts";
import { Scene } from "./testing.ts";

const MIRRORS = { need: "mirrors", protocol: "tcp", port: 7700 };

/** Returns a block of the mirrors' ports in the chain `input`, unless `fields` say otherwise. */
function block(fields: MessageInitShape<typeof FirewallBlockSchema> = {}) {
  const chain = {
    tool: "nft",
    family: "inet",
    table: "filter",
    chain: "input",
    hook: "input",
    opening: "port",
  } as const;
  return Object.assign(
    create(FirewallBlockSchema, { ...MIRRORS, ...chain, lastPort: 7899, isServer: true, certainty: "all" }),
    fields,
  );
}

/** Returns two nodes, of which n1 has probed the mirrors' ports of n2. */
function sceneOf({ hasPassed = false, blocks = [] as ReturnType<typeof block>[] }): Scene {
  const scene = new Scene(2), results = [create(ProbeResultSchema, { ...MIRRORS, nodeId: "n2", hasPassed })];
  scene.set(["n1"], { packets: { results, omission: "" }, blocks: [] });
  scene.set(["n2"], { blocks });
  return scene;
}

function linesOf(scene: Scene): string {
  return networkFindings(scene).map(({ status, topic, subject, text, remedy, commands = [] }) =>
    [`${status} ${topic} ${subject}: ${text}. ${remedy}`, ...commands].join("\n")
  ).join("\n");
}

Deno.test("a closed port is blamed on the chain that drops it, or else on the provider", () => {
  const named = linesOf(
    sceneOf({ blocks: [block({ certainty: "some" }), block({ chain: "other", certainty: "possible" })] }),
  );
  assert.match(named, /^nft 'insert rule inet filter input tcp dport 7700-7899 accept'$/m);
  assert.doesNotMatch(named, /provider|other/);
  assert.match(
    linesOf(sceneOf({ blocks: [block({ certainty: "possible" })] })),
    /may drop[^]*provider's firewall/,
  );
  assert.match(
    linesOf(sceneOf({})),
    /^warning port n2: .* from n1\. no firewall on the nodes drops these packets/,
  );
  const unread = sceneOf({});
  unread.set(["n2"], { blocks: undefined });
  assert.match(linesOf(unread), /that of n2, which could not be read/);
});

Deno.test("without a failed probe, only a chain that surely drops is reported", () => {
  assert.equal(linesOf(sceneOf({ hasPassed: true, blocks: [block()] })), "");
  const published = { need: "published", protocol: "udp", port: 53, lastPort: 53 };
  assert.equal(
    linesOf(sceneOf({ hasPassed: true, blocks: [block({ ...published, certainty: "some" })] })),
    "",
  );
  assert.match(
    linesOf(sceneOf({ hasPassed: true, blocks: [block(published)] })),
    /drops UDP port 53 \(published\)/,
  );
});

Deno.test("a port that is closed to the internet is reported, although nodes reach it", () => {
  const closed = block({ need: "internet", port: 443, lastPort: 443, certainty: "some" });
  assert.match(
    linesOf(sceneOf({ hasPassed: true, blocks: [closed] })),
    /^warning firewall n2: .* drops TCP port 443 \(published, for visitors from the internet\)\. if that is intended.*\n.*dport 443 accept/,
  );
});

Deno.test("a node that answers on no port is not blamed on the network", () => {
  const scene = new Scene(2), closed = (port: number) => create(ClosedPortSchema, { nodeId: "n2", port });
  scene.set(["n1"], { probe: { closedPorts: [closed(7946)] } });
  scene.set(["n2"], { probeFailure: "timeout" });
  assert.match(linesOf(scene), /TCP port 7946 cannot be reached/);
  scene.set(["n1"], { probe: { closedPorts: [closed(7946), closed(7947)], closedUdpPorts: [closed(7946)] } });
  assert.equal(linesOf(scene), "");
});

Deno.test("probes that a node could not send are not taken for passed ones", () => {
  const scene = new Scene(1);
  scene.set(["n1"], { packets: { results: [], omission: "", failure: "timeout" } });
  assert.match(linesOf(scene), /^warning network n1: its network could not be tested: timeout/);
});

Deno.test("commands fit the program that manages a chain, and contain no shell code of a member", () => {
  const commandsOf = (fields: Parameters<typeof block>[0]) =>
    networkFindings(sceneOf({ blocks: [block(fields)] }))[0].commands;
  assert.deepEqual(commandsOf({ tool: "iptables-nft", manager: "ufw" }), ["ufw allow 7700:7899/tcp"]);
  assert.deepEqual(commandsOf({ manager: "firewalld", zone: "public" }), [
    "firewall-cmd --permanent --zone=public --add-port=7700-7899/tcp",
    "firewall-cmd --reload",
  ]);
  assert.deepEqual(commandsOf({ chain: "input'; reboot; '" }), []);
});
