import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import type { ContainerNetwork } from "../contract.ts";
import { DOCKER_RESOLVER } from "../docker_resolver.ts";
import { MAX_QUERY_PACKETS } from "./packet_rates.ts";
import { Site } from "../testing.ts";

const GATEWAY = "192.168.127.1";
const SEND = `
import socket, sys
host, protocol, count = sys.argv[1:]
udp = socket.socket(type=socket.SOCK_DGRAM)
for _ in range(int(count)):
    if protocol == "udp": udp.sendto(b"?", (host, 53))
    else: socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK).connect_ex((host, 53))
`;
const COUNTER = `add table ip seen; add counter ip seen queries
  add chain ip seen input { type filter hook input priority 0; }
  add rule ip seen input th dport 53 counter name queries drop`;

Deno.test("the kernel cuts off a flood of name queries, and spares the neighbor", async () => {
  await using site = await Site.create();
  const { host } = site, networks = site.networks(), { burst, perSecond } = MAX_QUERY_PACKETS;
  await networks.host.ensureHost();
  const box = await networks.attachments.attach(site.id("box"), { rules: { isInternetOnly: true } });
  const plain = await networks.attachments.attach(site.id("plain")),
    neighbor = await networks.attachments.attach(site.id("next"));
  await host.run("nft", COUNTER);
  const arriving = async (
    { netnsPath }: ContainerNetwork,
    ...args: [host: string, protocol: string, count: number]
  ) => {
    await host.run("nsenter", `--net=${netnsPath}`, "python3", "-Ic", SEND, ...args.map(String));
    return Number(/packets (\d+)/.exec((await host.run("nft", "reset counter ip seen queries")).stdout)![1]);
  };
  for (const [from, to, protocol] of [[box, GATEWAY, "udp"], [plain, DOCKER_RESOLVER, "tcp"]] as const) {
    const beganMs = performance.now(), count = await arriving(from, to, protocol, 8 * burst);
    assert.ok(
      count >= burst && count <= burst + perSecond * (performance.now() - beganMs) / 1_000,
      `${count}`,
    );
    assert.equal(await networks.host.ensureHost(), false, "the counts do not look like a damaged table");
    assert.equal(await arriving(neighbor, to, protocol, 100), 100);
  }
  await until("the sandbox is heard again", async () => await arriving(box, GATEWAY, "udp", 1) === 1);
});
