import assert from "node:assert/strict";
import { ipv6Of } from "../../../runtime/network/ipv6/addresses.ts";
import { SNAT_ADDRESS } from "../../../runtime/access/private_address.ts";
import { assertCutOff, assertReaches, serve } from "../../../runtime/network/testing.ts";
import { TestHost } from "../../support/host.ts";
import { TELL_CLIENT } from "../../support/images.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

/** IPv6 addresses of n1, n2 and the stranger on their Ethernet. Only n1 has a default route: through the stranger. */
const [N1, N2, STRANGER] = ["2001:db8:77::1", "2001:db8:77::2", "2001:db8:77::4"];
/** Further addresses of the stranger, and that of a machine in a LAN behind n1. */
const FAR = "2001:db8:99::1", METADATA = "fd00:ec2::254", PRIVATE = "fd93::2";
/** A further address of n2, which it does not announce. */
const PUBLIC_N2 = "203.0.113.2";
/** Published ports of a server that listens on both IP versions, of one that listens on IPv4, and of one in gVisor. */
const [BOTH, ONLY_IPV4, GVISOR] = [9321, 9322, 9323];
const SERVERS = `${TELL_CLIENT}; httpd -p 0.0.0.0:81 -h /www; exec httpd -f -p 80 -h /www`;

export const steps: Steps = async (test, { agents: [n1, n2], cluster, stranger, neighbor }) => {
  await using undo = new AsyncDisposableStack();
  const sh = (host: TestHost, script: string) => host.run("sh", "-ec", script);
  const spawn = async (...flags: string[]) => {
    const id = await n1.spawn("--node", "n1", ...flags, "--", IMAGE, "sh", "-c", SERVERS);
    undo.defer(async () => void await n1.ok("stop", id, "--grace", "0"));
    return id;
  };
  /** Returns the URLs at which a workload gets an answer within `seconds`. */
  const reached = async (id: string, urls: readonly string[], seconds: number) => {
    const tries = urls.map((url) =>
      `timeout ${seconds} wget -S -O /dev/null '${url}' 2>&1 | grep -q HTTP/ && echo '${url}' &`
    );
    const { out } = await n1.cli(["exec", id, "sh", "-c", `${tries.join("\n")} wait`]);
    return urls.filter((url) => out.split("\n").includes(url));
  };
  const reaches = (id: string, urls: readonly string[]) =>
    cluster.until(`it reaches ${urls}`, async () => (await reached(id, urls, 5)).length === urls.length);

  const early = await spawn("--publish", `${BOTH}:80`, "--publish", `${ONLY_IPV4}:81`);
  for (const [host, address] of [[n1.host, N1], [n2.host, N2], [stranger, STRANGER]] as const) {
    await sh(host, `ip address add ${address}/64 dev lan0 nodad`);
    undo.defer(async () =>
      void await sh(host, `ip -6 route flush default; ip address delete ${address}/64 dev lan0`)
    );
  }
  await sh(stranger, `ip address add ${FAR} dev lo; ip address add ${METADATA} dev lo`);
  await sh(n1.host, `ip route add ::/0 via ${STRANGER}`);
  for (const [{ netnsPath }, port] of [[stranger, 8080], [stranger, 7946], [n1.host, 9320]] as const) {
    undo.use(await serve(netnsPath, port));
  }
  const outside = `http://[${FAR}]:8080/`;

  await test.step("over IPv6 a workload reaches the outside and the proxy, and nothing that is closed", async () => {
    await reaches(early, [outside, `http://[${N1}]:8080/`, `http://[${N1}]:${BOTH}/`]);
    const other = await spawn("--runtime", "runsc", "--mem", "256", "--publish", `${GVISOR}:80`);
    await reaches(other, [outside]);
    const { address } = JSON.parse(await n1.ok("inspect", other, "--json"));
    const closed = [`[${N1}]:9320`, `[${FAR}]:7946`, `[${METADATA}]:8080`, `[${ipv6Of(address)}]:80`].map((
      to,
    ) => `http://${to}/`);
    for (const url of closed) await n1.host.run("curl", "-sg", "--retry", "9", "--retry-all-errors", url);
    assert.deepEqual(await reached(early, closed, 1), []);
  });

  await test.step("a policy with only IPv4 networks closes IPv6, and an IPv6 network opens it", async () => {
    const limited = async (name: string, cidr: string) => {
      const policy = { name, mode: "enforce", network: { egress: [{ cidr }] } };
      await Deno.writeTextFile(`${n1.dir}/${name}.json`, JSON.stringify(policy));
      return await spawn("--policy", `${n1.dir}/${name}.json`);
    };
    const [ipv4, ipv6] = await Promise.all([
      limited("ipv4", "0.0.0.0/0"),
      limited("ipv6", "2001:db8:99::/48"),
    ]);
    await reaches(ipv6, [outside]);
    assert.deepEqual(await reached(ipv6, [`http://[${STRANGER}]:8080/`], 1), []);
    assert.deepEqual(await reached(ipv4, [outside], 1), []);
  });

  await test.step("an internet-only workload reaches neither the LAN nor any address of a node", async () => {
    // Only n2 itself knows that it has this address.
    await sh(n2.host, `ip address add ${PUBLIC_N2} dev lan0`);
    undo.defer(async () => void await sh(n2.host, `ip address delete ${PUBLIC_N2}/32 dev lan0`));
    await sh(n1.host, `ip route add ${PUBLIC_N2} dev lan0`);
    undo.defer(async () => void await sh(n1.host, `ip route delete ${PUBLIC_N2}`));
    const closed = [`[${STRANGER}]:8080`, `[${N1}]:8080`, `[${N1}]:${BOTH}`, `${PUBLIC_N2}:8080`]
      .map((to) => `http://${to}/`);
    const [box] = await Promise.all([spawn("--network", "internet-only"), reaches(early, closed)]);
    await reaches(box, [outside]);
    await cluster.until(
      "n1 knows the address",
      async () => (await sh(n1.host, "nft list sets")).stdout.includes(PUBLIC_N2),
    );
    assert.deepEqual(await reached(box, closed, 1), []);
  });

  await test.step("an IPv6 client reaches published ports, and a server on IPv6 sees its address", async () => {
    const seen = async (node: string, port: number) => {
      const args = ["-sgm", "5", `http://[${node}]:${port}/cgi-bin/client`];
      return (await stranger.runCommand({ program: "curl", args, timeoutMs: 60_000 })).stdout;
    };
    for (const port of [BOTH, GVISOR]) {
      await cluster.until("it sees the client", async () => (await seen(N1, port)).includes(STRANGER));
    }
    for (const [node, port] of [[N1, ONLY_IPV4], [N2, ONLY_IPV4], [N2, BOTH]] as const) {
      await cluster.until(
        "it sees no private address",
        async () => (await seen(node, port)).includes(SNAT_ADDRESS),
      );
    }
    assert.match(
      (await stranger.run("curl", "-sg", "-H", `Host: ${neighbor}`, `http://[${N1}]:8080/`)).stdout,
      /^Hello/,
    );
  });

  await test.step("a stranger is routed over IPv6 only while the node is a router", async () => {
    await using lan = await TestHost.create();
    const link = await lan.connect(n1.host, { address: "10.94.0.2", peerAddress: "10.94.0.1" });
    await lan.addIpv6(n1.host, { ...link, address: PRIVATE, peerAddress: "fd93::1" });
    await using _server = await serve(lan.netnsPath);
    await stranger.run("ip", "route", "add", PRIVATE, "via", N1);
    for (const isRouter of [true, false]) {
      await n1.host.run("sysctl", "-qw", `net.ipv6.conf.all.forwarding=${Number(isRouter)}`);
      await cluster.until("the agent follows", async () => {
        const { stdout } = await sh(n1.host, "nft list chains ip6; ip -6 netconf");
        return stdout.includes("no_routing") !== isRouter && stdout.includes("all forwarding on");
      });
      await (isRouter ? assertReaches : assertCutOff)(stranger.netnsPath, { host: `[${PRIVATE}]` });
    }
    await reaches(early, [outside]);
  });
};
