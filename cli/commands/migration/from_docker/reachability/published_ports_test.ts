import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { VmSpawnRequestSchema } from "../../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceSchema } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { parseIptables } from "../../../../../runtime/network/foreign_firewalls/iptables_listing.ts";
import { fake } from "../../../../../tests/support/fake.ts";
import type { DockerContainer } from "../../../apps/docker_engine/engine.ts";
import { openingProblem, visitorChanges, visitorLines } from "./published_ports.ts";

const CONTAINER = fake<DockerContainer>({
  NetworkSettings: {
    Ports: { "80/tcp": [{ HostPort: "8080" }, { HostPort: "80" }] },
    Networks: { shop: { Gateway: "172.18.0.1", IPAddress: "172.18.0.2" } },
  },
});
const PUBLISHED = { publish: [{ hostPort: 8080, port: 80 }] };
const FROM_INTERNET = "-i eth0 ! -s 192.168.0.0/16";

function changesOf(
  template: MessageInitShape<typeof VmSpawnRequestSchema>,
  { match = FROM_INTERNET, isRunning = true, isLocal = true } = {},
) {
  const listing = `*filter\n:FORWARD ACCEPT [0:0]\n:DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER\n` +
    `-A DOCKER-USER ${match} -p tcp --dport 80 -j DROP\nCOMMIT\n`;
  const chains = parseIptables(listing, { tool: "iptables-nft", family: "ip" });
  return visitorChanges([create(ServiceSchema, { name: "web", template })], {
    containers: isRunning ? [CONTAINER] : [],
    firewall: { chains, nftablesConf: "", uplinks: ["eth0"] },
    interfaces: [
      { name: "eth0", address: "192.168.7.5", cidr: "192.168.7.5/24" },
      { name: "br-0123456789ab", address: "172.18.0.1" },
    ],
    workload: isLocal ? "10.48.0.2" : undefined,
  });
}

Deno.test("a port that DOCKER-USER closes to the internet stays closed", () => {
  for (const options of [{}, { isRunning: false }, { isLocal: false }]) {
    const changes = changesOf(PUBLISHED, options);
    assert.deepEqual(changes.kept.map(({ hostPorts }) => hostPorts), ["8080"]);
    assert.equal(openingProblem(changes), undefined);
    assert.match(visitorLines(changes)[0], /^! TCP port 8080 stays closed to visitors from the internet/);
  }
});

Deno.test("a migration is rejected if a closed port cannot stay closed", () => {
  assert.match(openingProblem(changesOf(PUBLISHED, { match: "-i eth0" }))!, /^TCP port 8080 .* from the LAN/);
  assert.match(openingProblem(changesOf({ ports: { 80: 80 } }))!, /^TCP port 80 .* from the internet/);
});

Deno.test("a closed port opens only if the Compose file declares it public", () => {
  const changes = changesOf({ ...PUBLISHED, publicPorts: ["8080"] }, { match: "-i eth0" });
  assert.deepEqual([changes.kept, openingProblem(changes)], [[], undefined]);
  assert.match(visitorLines(changes)[0], /^! TCP port 8080 is declared public/);
});
