import assert from "node:assert/strict";
import type { EgressRule, NetworkRules } from "../../contract/network_rules.ts";
import { assertCutOff, assertReaches, NOTHING, OUTSIDE, OUTSIDE_IPV6, serve, Site } from "../testing.ts";

const [ALLOWED, FORBIDDEN, OF_CLUSTER] = ["198.51.100.7", "198.51.100.8", "192.0.2.9"];
const ANYWHERE: EgressRule = { cidr: "0.0.0.0/0", protocol: "any" };
/** Connects to the address in its argument, and sends a request for each line of input. Prints whether it was answered. */
const LASTING_CLIENT = `
import http.client, os, sys
connection = http.client.HTTPConnection(sys.argv[1], 8080, timeout=30)
for _ in sys.stdin:
    try: connection.request("GET", "/"); connection.getresponse().read(); os.write(1, b"answered")
    except OSError: os.write(1, b"cut")
`;

/** Returns a function that sends a request over one lasting connection. */
function connect(
  stack: AsyncDisposableStack,
  netns: string,
  host: string,
): () => Promise<string> {
  const args = [`--net=${netns}`, "python3", "-Ic", LASTING_CLIENT, host];
  const child = stack.use(new Deno.Command("nsenter", { args, stdin: "piped", stdout: "piped" }).spawn());
  const input = child.stdin.getWriter();
  const output = child.stdout.getReader();
  stack.defer(() => input.close().then(() => output.cancel()));
  return async () => {
    await input.write(Uint8Array.of(10));
    return new TextDecoder().decode((await output.read()).value);
  };
}

Deno.test("domains open only the public addresses of their answers", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  await site.addIpv6();
  for (const address of [ALLOWED, FORBIDDEN, OF_CLUSTER]) {
    await site.outside.run("ip", "address", "add", address, "dev", "lo");
  }
  const { host, attachments } = site.networks();
  await host.ensureHost();
  await host.setClusterNetworks(["192.0.2.0/24"]);
  const id = site.id("box");
  const { netnsPath: box, address } = await attachments.attach(id);
  for (const port of [8080, 53]) stack.use(await serve(site.outside.netnsPath, port));
  stack.use(await serve(box));
  const closed = [FORBIDDEN, OF_CLUSTER, OUTSIDE, `[${OUTSIDE_IPV6}]`].map((host) => ({ host }));
  const assertClosed = () =>
    Promise.all([...closed, { host: ALLOWED, port: 53 }].map((each) => assertCutOff(box, each)));
  const claim = (claimed: NonNullable<NetworkRules["claimed"]>) =>
    attachments.setRules(id, { ...claimed, claimed });
  const egressDomains = [{ ...ANYWHERE, domain: "*.a.test" }];

  await t.step("a claim ends the connections from the container, but not those to it", async () => {
    await Promise.all([...closed, { host: ALLOWED, port: 53 }].map((each) => assertReaches(box, each)));
    const requests = [
      connect(stack, box, FORBIDDEN),
      connect(stack, box, OUTSIDE_IPV6),
      connect(stack, site.host.netnsPath, address),
    ];
    const results = () => Promise.all(requests.map((request) => request()));
    assert.deepEqual(await results(), ["answered", "answered", "answered"]);
    await claim({ egress: [], egressDomains });
    assert.deepEqual(await results(), ["cut", "cut", "answered"]);
    await assertCutOff(box, { host: ALLOWED });
  });

  await t.step(
    "an answer opens its address, unless that is private, the cluster's or another domain's",
    async () => {
      await attachments.openAddresses(id, [
        ...[ALLOWED, OUTSIDE, OF_CLUSTER].map((address) => ({ name: "b.a.test", address })),
        { name: "b.test", address: FORBIDDEN },
      ]);
      await Promise.all([assertReaches(box, { host: ALLOWED }), assertClosed()]);
      assert.equal(await host.ensureHost(), false, "the table is as it should be");
    },
  );

  await t.step("the next agent restores the opened addresses after a flush", async () => {
    await site.host.run("nft", "flush", "ruleset");
    await assertClosed();
    const next = site.networks().host;
    await next.ensureHost();
    await next.setClusterNetworks(["192.0.2.0/24"]);
    await Promise.all([assertReaches(box, { host: ALLOWED }), assertClosed()]);
  });

  await t.step("the opened addresses follow the ports of their rule", async () => {
    const ports = [{ from: 443, to: 443 }];
    await claim({ egress: [], egressDomains: [{ ...egressDomains[0], protocol: "tcp", ports }] });
    await assertCutOff(box, { host: ALLOWED });
  });

  await t.step("a denial closes its networks and IPv6, with exceptions", async () => {
    const networks = ["198.51.100.0/24", `${FORBIDDEN}/32`, "2001:db8::/32"];
    await claim({ egress: [ANYWHERE], denial: { networks, exceptions: [`${ALLOWED}/32`] } });
    await Promise.all([ALLOWED, OUTSIDE].map((host) => assertReaches(box, { host })));
    await Promise.all([FORBIDDEN, `[${OUTSIDE_IPV6}]`].map((host) => assertCutOff(box, { host })));
  });

  await t.step("nothing is left after the container's end", async () => {
    await claim({ egress: [], egressDomains });
    await stack.disposeAsync();
    await attachments.detach(id);
    await attachments.openAddresses(id, [{ name: "b.a.test", address: ALLOWED }]);
    assert.deepEqual(await site.traces(), NOTHING);
    assert.doesNotMatch((await site.host.run("nft", "list", "ruleset")).stdout, /198\.51\.100|chain egress_/);
  });
});
