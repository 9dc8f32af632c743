import assert from "node:assert/strict";
import { Site } from "../testing.ts";

Deno.test("the kernel holds connections for a sleeping or temporarily unavailable workload", async () => {
  await using site = await Site.create();
  for (const chain of ["INPUT", "FORWARD"]) await site.host.run("iptables", "-P", chain, "DROP"); // as ufw does
  await site.host.run("iptables", ..."-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT".split(" "));
  await site.addIpv6();
  const networks = site.networks();
  await networks.host.ensureHost();
  const [server, client, stranger] = await Promise.all(
    ["server", "client", "stranger"].map((name) => networks.attachments.attach(site.id(name))),
  );
  const virtual = "10.127.0.9";
  await networks.host.setPrivateNetworks({
    networks: [{ members: [server.address, client.address] }],
    views: [{ containers: [client.address], targets: [{ address: virtual, container: server.address }] }],
  });
  const port = {
    protocol: "tcp",
    hostPort: 85,
    containerPort: 85,
    count: 1,
    except: [],
    hasNoRelay: true,
  } as const;
  await networks.host.ports.set({
    forwarded: [],
    forwardedIpv6: [{ ...port, targets: [server.address] }],
    exposed: [],
  });
  const outside = { netnsPath: site.outside.netnsPath };
  const scripts = ["test_gates.ts", "test_switches.ts"].map((name) =>
    new URL(name, import.meta.url).pathname
  );
  const args = [
    "test",
    "-A",
    "--no-check",
    ...scripts,
    "--",
    JSON.stringify({ server, client, stranger, outside, virtual, dataDir: site.dir }),
  ];
  const { code, stdout, stderr } = await site.host.runCommand({
    program: Deno.execPath(),
    args,
    timeoutMs: 300_000,
  });
  assert.equal(code, 0, stdout + stderr);
});
