import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { type Comparison, sharedRuns } from "./comparison.ts";

const IMAGE_NAME = "docker.io/bench/page:1";
const PORT = 8100;
/** Serves $VERSION, and ends at once on SIGTERM. */
const SERVE = `trap 'exit 0' TERM; echo "$VERSION" >/tmp/index.html; httpd -f -p 80 -h /tmp & wait`;
const HEALTH_CHECK = {
  test: ["CMD", "wget", "-qO-", "http://127.0.0.1/"],
  interval: "1s",
  timeout: "5s",
  retries: 30,
};

/** Hypercore or Docker Compose. Both functions return the duration of their command in seconds. */
interface System {
  /** Deploys the services, and then checks that the first port serves this version. */
  up(project: object, version?: string): Promise<number>;
  down(): Promise<number>;
}

/** Compares `deploy` and `remove` with `docker compose up --detach --wait` and `down`, each on one node that has the image; or with the bundle of an `earlier` build. */
export async function rollouts(
  owned: AsyncDisposableStack,
  { isOnlyTwenty, earlier }: { isOnlyTwenty?: boolean; earlier?: string } = {},
): Promise<Comparison[]> {
  const systems = [
    await startHypercore(owned, { bundle: earlier && Deno.env.get("HYPERCORE_BUNDLE") }),
    await (earlier ? startHypercore(owned, { bundle: earlier }) : startCompose(owned)),
  ];
  /** Returns a comparison for each duration that `run` returns. */
  const rows = (
    targets: Record<string, number>,
    run: (system: System) => Promise<number[]>,
  ): Comparison[] => {
    const runs = systems.map((system) => sharedRuns(() => run(system)));
    return Object.entries(targets).map(([title, target], at) => {
      const [own, load] = runs.map((loadOf) => loadOf(at));
      const peer = earlier ? { name: "earlier build", target: 1.1 } : { name: "Docker Compose", target };
      return { title: `${title}, s`, isTime: true, own, peers: [{ ...peer, load }] };
    });
  };
  const twenty = Object.fromEntries(Array.from({ length: 20 }, (_, n) => [
    `s${n}`,
    service({ ports: [`${PORT + n}:80`], healthcheck: HEALTH_CHECK }),
  ]));
  const ofTwenty = rows(
    { "deploy of 20 services": 0.55, "removal of 20": 0.9 },
    async ({ up, down }) => [await up({ services: twenty }), await down()],
  );
  if (isOnlyTwenty) return ofTwenty;
  return [
    ...rows(
      { "deploy of 3 services": 0.45, "update of one": 0.45, "removal of 3": 1 },
      async (
        { up, down },
      ) => [
        await up({ services: chain() }),
        await up({ services: chain({ version: "2" }) }, "2"),
        await down(),
      ],
    ),
    ...ofTwenty,
  ];
}

/**
 * Compares `deploy` and `remove` of a service that has a mirrored volume with those of an `earlier` bundle,
 * on three nodes. The warm-up creates the volume, and later rounds use it again.
 */
export async function mirroredRollouts(owned: AsyncDisposableStack, earlier: string): Promise<Comparison[]> {
  const start = async (bundle?: string) => {
    const { up, down } = await startHypercore(owned, { bundle, nodes: 3 });
    return sharedRuns(async () => [await up(mirrored("1")), await up(mirrored("2"), "2"), await down()]);
  };
  const now = await start(Deno.env.get("HYPERCORE_BUNDLE"));
  const before = await start(earlier);
  return ["deploy", "update", "removal"].map((step, at) => ({
    title: `${step} with a mirrored volume, s`,
    isTime: true,
    own: now(at),
    peers: [{ name: "earlier build", load: before(at), target: 1.1 }],
  }));
}

/** Returns a project with a mirrored volume. It states `min_copies`, because the default differs between releases. */
function mirrored(version: string): object {
  const web = service({
    healthcheck: HEALTH_CHECK,
    ports: [`${PORT}:80`],
    environment: { VERSION: version },
    volumes: ["data:/data"],
    deploy: { placement: { constraints: ["node.hostname == n1"] } },
  });
  return {
    services: { web },
    volumes: { data: { "x-hypercore": { copies: 2, min_copies: 1, size: "256m" } } },
  };
}

async function startHypercore(
  owned: AsyncDisposableStack,
  { bundle, nodes = 1 }: { bundle?: string; nodes?: number },
): Promise<System> {
  const { agents: [agent], lan } = owned.use(await LiveCluster.start(nodes, { spareHosts: 1, bundle }));
  await agent.load(pageImage(), IMAGE_NAME);
  const run = async (...args: string[]) => {
    const { code, err } = await agent.cli(args, { bundle });
    if (code !== 0) throw new Error(`hypercore ${args[0]} ended with ${code}: ${err}`);
  };
  const file = `${agent.dir}/compose.json`;
  return systemOf({
    lan,
    file,
    up: () => run("deploy", "--file", file, "--project-name", "bench"),
    down: () => run("remove", "bench"),
  });
}

async function startCompose(owned: AsyncDisposableStack): Promise<System> {
  const lan = owned.use(await TestLan.create(2));
  const docker = owned.use(await TestDocker.start(lan.hosts[0]));
  await docker.load(pageImage(), IMAGE_NAME);
  const file = `${docker.dir}/compose.json`;
  const run = (...args: string[]) => docker.ok("compose", "--file", file, "--project-name", "bench", ...args);
  return systemOf({ lan, file, up: () => run("up", "--detach", "--wait"), down: () => run("down") });
}

function pageImage() {
  return busyboxImage({ layers: [{ "etc/serve.sh": { content: SERVE } }] });
}

/** The system runs on the first host, and its visitor on the last. */
function systemOf(
  { lan, file, up, down }: { lan: TestLan; file: string; up(): Promise<unknown>; down(): Promise<unknown> },
): System {
  return {
    async up(project, version = "1") {
      await Deno.writeTextFile(file, JSON.stringify(project));
      const seconds = await timed(up);
      const request = {
        program: "curl",
        args: ["--silent", `http://${TestLan.address(0)}:${PORT}`],
        timeoutMs: 10_000,
      };
      await until(
        `version ${version} answers`,
        async () => (await lan.hosts.at(-1)!.runCommand(request)).stdout === `${version}\n`,
      );
      return seconds;
    },
    down: () => timed(down),
  };
}

/** Returns three services, of which each depends on the one before. The last one has the version. */
function chain({ version = "1" } = {}): object {
  const healthcheck = HEALTH_CHECK;
  const condition = "service_healthy";
  return {
    db: service({ healthcheck }),
    api: service({ healthcheck, depends_on: { db: { condition } } }),
    web: service({
      healthcheck,
      depends_on: { api: { condition } },
      ports: [`${PORT}:80`],
      environment: { VERSION: version },
    }),
  };
}

function service(keys: object): object {
  return {
    image: IMAGE_NAME,
    command: ["sh", "/etc/serve.sh"],
    environment: { VERSION: "1" },
    restart: "always",
    deploy: { resources: { reservations: { memory: "32M" } } },
    ...keys,
  };
}

async function timed(command: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await command();
  return (performance.now() - beganMs) / 1000;
}
