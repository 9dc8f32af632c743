import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { TestHost } from "../support/host.ts";
import { machineFacts, startBenchAgent } from "./support/agent.ts";
import { selectMs, startPostgres } from "./support/postgres_server.ts";
import { median } from "./support/stats.ts";

const ROUNDS = 9;
/**
 * Compares `SELECT 1` between two workloads of one node: through a veth pair that connects them directly, through a network namespace
 * that only forwards packets, and through their private network. Returns Markdown.
 */
export async function networkBench(): Promise<string> {
  await using agent = await startBenchAgent();
  const spawn = (name: string) =>
    agent.spawn("--image-ref", "bench/web:1", "--mem", "64", "--network", "bench", "--name", name);
  const ids = await Promise.all(["client", "db"].map(spawn));
  const guests = await agent.host.guestNetns();
  const [client, server] = ids.map((id) => guests.find((name) => name.includes(id))!);
  await using router = await TestHost.create();
  await connect(agent, client, { name: server, address: "10.99.0.2/30", ownAddress: "10.99.0.1/30" });
  await router.run("sysctl", "-q", "-w", "net.ipv4.ip_forward=1");
  for (const [guest, net, other] of [[client, "10.99.1", "10.99.2"], [server, "10.99.2", "10.99.1"]]) {
    await connect(agent, guest, { name: router.name, address: `${net}.2/30`, ownAddress: `${net}.1/30` });
    await inGuest(agent, guest, `ip route add ${other}.0/30 via ${net}.2`);
  }
  const dir = `${agent.dir}/postgres`;
  await Deno.chmod(agent.dir, 0o711);
  await Deno.mkdir(dir);
  await using postgres = await startPostgres(dir, server);
  const address = (await agent.cli(["exec", ids[0], "nslookup", "db"])).out.match(/10\.127\.\d+\.\d+/)![0];
  const ways = {
    "veth pair": "10.99.0.2",
    "two veth pairs, routed": "10.99.2.1",
    "private network": address,
  };
  const times = new Map(Object.keys(ways).map((way) => [way, [] as number[]]));
  for (let round = 0; round < ROUNDS; round++) {
    for (const [way, hostname] of Object.entries(ways)) {
      times.get(way)!.push(await selectMs({ hostname, port: postgres.port, netns: client }, dir));
    }
  }
  const direct = times.get("veth pair")!;
  const rows = Array.from(times, ([way, ms]) => {
    const ratio = median(ms.map((each, round) => each / direct[round]));
    return `| ${way} | ${median(ms).toFixed(3)} | ${ratio.toFixed(2)} |`;
  });
  return [
    `${machineFacts()}; medians of ${ROUNDS} turns`,
    "",
    "| connection on one node | SELECT 1, p50 ms | ÷ veth pair |",
    "|---|---|---|",
    ...rows,
  ].join("\n");
}

/** Connects a workload to another network namespace by a veth pair with these addresses. */
async function connect(
  agent: LiveAgent,
  guest: string,
  { name, address, ownAddress }: { name: string; address: string; ownAddress: string },
): Promise<void> {
  const [near, far] = [ownAddress, address].map((each) => `bench${each.replace(/\D/g, "")}`);
  await inGuest(agent, guest, `ip link add ${near} type veth peer name ${far} netns ${name}`);
  for (const [netns, link, own] of [[guest, near, ownAddress], [name, far, address]]) {
    await inGuest(agent, netns, `ip address add ${own} dev ${link}`);
    await inGuest(agent, netns, `ip link set ${link} up`);
  }
}

function inGuest(agent: LiveAgent, netns: string, command: string) {
  return agent.host.run("ip", "netns", "exec", netns, ...command.split(" "));
}
