import { runCommand } from "../../../runtime/lib/command.ts";
import { listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { formSwarm, TestDocker } from "../../support/docker.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { applicationImage, IMAGE_NAME, PORTS, writeComposeFile } from "./application.ts";
import type { Path } from "./loads.ts";

/** The running application, on a LAN of its own. */
export interface Deployment {
  /** A process in each service's container. */
  pids: { front: number; server: number };
  /** From `front` to the address that the name `server` has there. */
  byName: Path;
  /** From another machine to the first node. */
  published: Path;
}

export type Tunnel = "vxlan" | "wireguard";

/** Time within which a deployed application must respond, milliseconds. */
const READY_MS = 60_000;

/**
 * Deploys the application on one agent, or on two with a tunnel between them. `owned` takes what must be disposed. `bundle` is the
 * directory of another build.
 */
export async function deployOnHypercore(
  owned: AsyncDisposableStack,
  { tunnel, bundle }: { tunnel?: Tunnel; bundle?: string } = {},
): Promise<Deployment> {
  const nodes = tunnel === undefined ? 1 : 2;
  const flags = tunnel === undefined ? [] : ["--tunnel", tunnel];
  const { agents, lan } = owned.use(await LiveCluster.start(nodes, { flags, bundle, spareHosts: 1 }));
  const image = await applicationImage();
  for (const agent of agents) await agent.load(image, IMAGE_NAME);
  const file = await writeComposeFile(agents[0].dir, { nodes });
  await agents[0].ok("deploy", "--file", file, "--project-name", "bench");
  return await whenReady(lan, async (service, node) => {
    const workload = (await listOn(agents[0])).find(({ name }) => name.includes(service));
    return workload && agents.at(node)!.workloadPids(workload.id)[0];
  });
}

/** Deploys the application with Docker Compose, or on a Swarm of two nodes. `owned` takes what must be disposed. */
export async function deployOnDocker(
  owned: AsyncDisposableStack,
  { isSwarm = false } = {},
): Promise<Deployment> {
  const nodes = isSwarm ? 2 : 1;
  const lan = owned.use(await TestLan.create(nodes + 1));
  const image = await applicationImage();
  const engines: TestDocker[] = [];
  for (let i = 0; i < nodes; i++) {
    engines.push(owned.use(await TestDocker.start(lan.hosts[i], { hostname: `n${i + 1}` })));
    await engines[i].load(image, IMAGE_NAME);
  }
  const file = await writeComposeFile(engines[0].dir, { nodes, isSwarm });
  if (isSwarm) {
    await formSwarm(engines);
    await engines[0].ok("stack", "deploy", "--resolve-image", "never", "--compose-file", file, "bench");
  } else {
    await engines[0].ok("compose", "--file", file, "--project-name", "bench", "up", "--detach", "--wait");
  }
  return await whenReady(lan, (service, node) => engines.at(node)!.pidOf(service));
}

/** Waits until a request through `front` reaches `server`. `pidOf` finds a service's process on the first (0) or last (-1) node. */
async function whenReady(
  lan: TestLan,
  pidOf: (service: string, node: 0 | -1) => Promise<number | undefined>,
): Promise<Deployment> {
  const front = await until("front runs", () => pidOf("front", 0), READY_MS);
  const server = await until("server runs", () => pidOf("server", -1), READY_MS);
  const inFront = async (...command: string[]) => {
    const args = ["--target", `${front}`, "--mount", "--net", "/bin/busybox", ...command];
    return (await runCommand({ program: "nsenter", args, timeoutMs: READY_MS })).stdout;
  };
  await until("front responds", () => inFront("wget", "-qO-", `http://127.0.0.1:${PORTS.front}`), READY_MS);
  const resolve = async () =>
    /^Name:.*\nAddress: (\S+)/m.exec(await inFront("nslookup", "-type=a", "server."))?.[1];
  return {
    pids: { front, server },
    byName: {
      netnsPath: `/proc/${front}/ns/net`,
      address: await until("server has an address", resolve, READY_MS),
    },
    published: { netnsPath: lan.hosts.at(-1)!.netnsPath, address: TestLan.address(0) },
  };
}
