import assert from "node:assert/strict";
import { DEFAULT_LIMITS, workerLimits } from "../../../agent/proxy/limits.ts";
import { assertCutOff, assertReaches, serve } from "../../../runtime/network/testing.ts";
import { openFilesLimit } from "../../../runtime/oci/spec.ts";
import { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const FLOOD = new URL("../../support/flood.ts", import.meta.url).pathname;
const HTTP_PORT = 9311, RELAYED_PORT = 9312;
/** Address of a machine in a LAN behind n1. */
const PRIVATE = "10.93.0.2";
const REQUESTS = 50;
const COMPOSE = `services:
  sink:
    image: ${IMAGE}
    command: [sleep, "3600"]
    stop_signal: SIGKILL
    sysctls: { net.ipv4.tcp_keepalive_time: 30, net.ipv4.tcp_keepalive_intvl: 3, net.ipv4.tcp_orphan_retries: 3 }
    ports:
      - { published: ${HTTP_PORT}, target: 8080, app_protocol: http }
      - { published: ${RELAYED_PORT}, target: 8080, x-hypercore: { proxy_protocol: true } }
    deploy: { placement: { constraints: [node.hostname == n2] } }
`;

/** Runs flood.ts on a host until disposal; `wrapper` precedes its command. Resolves once it is ready. */
async function flood(
  host: TestHost,
  args: readonly unknown[],
  wrapper: readonly string[] = [],
): Promise<AsyncDisposable> {
  const [program, ...words] = [
    ...wrapper,
    Deno.execPath(),
    "run",
    "-A",
    "--no-check",
    "--no-config",
    FLOOD,
    ...args.map(String),
  ];
  const child = host.spawn(program, words, { stdin: "null", stdout: "piped" });
  const reader = child.stdout.getReader();
  assert.equal((await reader.read()).done, false, "flood.ts has failed");
  return {
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await child.status;
      await reader.cancel();
    },
  };
}

/** Describes the TCP sockets in the network namespace of a process, given as its folder in /proc. */
function socketsOf(process: string): string {
  const lines = Deno.readTextFileSync(`${process}/net/tcp`).trim().split("\n");
  return `${lines.length - 1} sockets, such as\n${lines.slice(-5).join("\n")}`;
}

export const steps: Steps = async (test, { agents: [n1, n2], cluster, stranger, neighbor }) => {
  await test.step("while one client takes all connections, a neighbor answers every request", async () => {
    await using undo = new AsyncDisposableStack();
    await Deno.writeTextFile(`${n1.dir}/connections.yaml`, COMPOSE);
    await n1.ok("deploy", "--file", `${n1.dir}/connections.yaml`, "--project-name", "connections");
    undo.defer(async () => void await n1.ok("remove", "connections"));
    const { id } = (await n2.list()).find(({ name }) => String(name).includes("connections"))!;
    const sink = `/proc/${n2.workloadPids(String(id))[0]}`;
    undo.use(await flood(n2.host, ["sink", 8080], ["nsenter", `--net=${sink}/ns/net`]));
    /** Returns the number of connections that have reached the application. */
    const held = () => Number(/^TCP: inuse (\d+)/m.exec(Deno.readTextFileSync(`${sink}/net/sockstat`))![1]);
    const openFiles = openFilesLimit(Deno.readTextFileSync(`/proc/${n2.pid}/limits`));
    const { maxConnections, maxTotal, maxUpstreamConnections } = workerLimits(DEFAULT_LIMITS, {
      workers: 1,
      openFiles,
    });
    const floods = [
      // Idle connections to the application's published port. Each has two places in the total, because it is relayed.
      {
        node: 1,
        port: RELAYED_PORT,
        count: Math.min(maxConnections, maxTotal / 2),
        text: "",
        full: "(refused_connections|relays_refused)_total",
      },
      // Unanswered requests, which take the streams to the neighbor's node.
      {
        node: 0,
        port: HTTP_PORT,
        count: Math.min(maxUpstreamConnections, maxTotal),
        text: "GET / HTTP/1.1\r\nHost: sink\r\n\r\n",
        full: '(evicted_connections_total|refused_connections_total|requests_total\\{code="5xx"\\})',
      },
    ];
    for (const { node, port, count, text, full } of floods) {
      const agent = [n1, n2][node], address = TestLan.address(node);
      const refusals = async () => {
        const metrics = await agent.metrics();
        return metrics.matchAll(new RegExp(`^hypercore_proxy_${full} (\\d+)`, "gm")).reduce(
          (sum, found) => sum + Number(found.at(-1)),
          0,
        );
      };
      await cluster.until(
        "the port is open",
        async () => (await agent.host.run("ss", "-Hltn", `sport = ${port}`)).stdout !== "",
      );
      await until(
        () =>
          `earlier connections are closed\nsink: ${socketsOf(sink)}\nnode: ${socketsOf(`/proc/${n2.pid}`)}`,
        () => held() < 10,
      );
      const before = await refusals();
      await using _flood = await flood(stranger, [address, port, count, text]);
      await cluster.until(
        "the client has all that it can get",
        async () => await refusals() > before && held() >= 0.9 * count,
      );
      // From the same address, each on a new connection.
      const request = ["-s", "-H", "Connection: close", "-H", `Host: ${neighbor}`];
      const { stdout } = await stranger.run("curl", ...request, `http://${address}:8080/?[1-${REQUESTS}]`);
      assert.equal(stdout.match(/Hello/g)?.length, REQUESTS, stdout);
    }
  });

  await test.step("a local user does not reach a member of a private network, and root does", async () => {
    const id = await n1.spawn(
      "--image",
      IMAGE,
      "--network",
      "connections",
      "--node",
      "n1",
      "--ports",
      "8080:8080",
    );
    await using _stop = { [Symbol.asyncDispose]: async () => void await n1.ok("stop", id, "--grace", "0") };
    await cluster.until("the proxy reaches it", async () => /^Hello/.test(await n1.page(id)));
    const { address } = JSON.parse(await n1.ok("inspect", id, "--json"));
    const get = (uid: number, ...args: string[]) =>
      n1.host.runCommand({
        program: "setpriv",
        args: ["--reuid", `${uid}`, "curl", "-s", ...args],
        timeoutMs: 60_000,
      });
    assert.match((await get(0, `http://${address}:8080/`)).stdout, /^Hello/);
    assert.match((await get(65_534, "-H", `Host: ${id}`, "http://127.0.0.1:8080/")).stdout, /^Hello/);
    const refused = await get(65_534, `http://${address}:8080/`);
    assert.deepEqual([refused.code, refused.stdout], [7, ""]);
  });

  await test.step("a stranger is routed into the LAN of a node only while that is a router", async () => {
    await using lan = await TestHost.create();
    await lan.connect(n1.host, { address: PRIVATE, peerAddress: "10.93.0.1" });
    await using _server = await serve(lan.netnsPath);
    await stranger.run("ip", "route", "add", PRIVATE, "via", TestLan.address(0));
    const setRouter = async (isRouter: boolean) => {
      await n1.host.run("sysctl", "-qw", `net.ipv4.ip_forward=${Number(isRouter)}`);
      await cluster.until("the agent follows", async () => {
        const { stdout } = await n1.host.run("sh", "-c", "nft list chains inet; ip -4 netconf");
        return stdout.includes("no_routing") !== isRouter &&
          !/^inet (?!all )\S+ forwarding off/m.test(stdout);
      });
    };
    await setRouter(true);
    await assertReaches(stranger.netnsPath, { host: PRIVATE });
    await setRouter(false);
    await assertCutOff(stranger.netnsPath, { host: PRIVATE });
    await stranger.run("ip", "route", "delete", PRIVATE);
  });
};
