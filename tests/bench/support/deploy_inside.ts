import { denoArgs } from "../../e2e/support/deno_args.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { BENCH_IMAGE, BenchApi } from "./agent.ts";
import { pageOf } from "./page.ts";

/** Durations of one round from the start of a command, milliseconds. */
export interface DeployRound {
  /** Until the first response of a spawned workload, which is routed after its first successful health check. */
  spawn: number;
  /** Until the first response of a changed service's new replica. */
  deploy: number;
  /** Until the end of `hypercore version`. */
  version: number;
  /** Until the end of a deployment that changes nothing. */
  noChange: number;
}

const WARM_UP_ROUNDS = 2;
/** Host port of all workloads, and the port on which they listen. */
const [HOST_PORT, PORT] = [80, 8080];
const LOOK_MS = 2;
const SERVE = 'echo "$REVISION" >/www/index.html; exec /bin/start';
const CHECK = `wget -qO- http://127.0.0.1:${PORT}/`;
const COMPOSE = `services:
  web:
    image: ${BENCH_IMAGE}
    command: ["/bin/sh", "-c", ${JSON.stringify(SERVE.replaceAll("$", "$$$$"))}]
    environment: {REVISION: "\${REVISION}"}
    mem_limit: 16m
    ports: ["${PORT}"]
    healthcheck: {test: "${CHECK}"}
`;

const [dataDir, , rounds] = Deno.args;
const api = new BenchApi(dataDir);
const dir = await Deno.makeTempDir({ prefix: "hc-deploy-" });
try {
  await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
  const measured: DeployRound[] = [];
  for (let round = -WARM_UP_ROUNDS; round < Number(rounds); round++) {
    const revision = `revision ${round}`;
    await Deno.writeTextFile(`${dir}/.env`, `REVISION=${revision}`);
    const deploy = await firstResponse(deployArgs(), { revision, label: "shop" });
    const noChange = await duration(deployArgs());
    const version = await duration(["version"]);
    await until("the old replica has ended", async () => await countWorkloads() === 1);
    const spawn = await firstResponse(spawnArgs(revision), { revision, label: "plain" });
    await api.stop("plain");
    if (round >= 0) measured.push({ spawn, deploy, version, noChange });
  }
  await duration(["remove", "shop"]);
  console.log(JSON.stringify(measured));
} finally {
  await Deno.remove(dir, { recursive: true });
}

function deployArgs(): string[] {
  return ["deploy", "-f", `${dir}/compose.yaml`, "-p", "shop"];
}

function spawnArgs(revision: string): string[] {
  return [
    ...[
      "spawn",
      "--name",
      "plain",
      "--image-ref",
      BENCH_IMAGE,
      "--mem",
      "16",
      "--ports",
      `${HOST_PORT}:${PORT}`,
    ],
    ...["--env", `REVISION=${revision}`, "--health-cmd", CHECK, "--", "/bin/sh", "-c", SERVE],
  ];
}

function run(args: readonly string[]): Deno.Command {
  return new Deno.Command(Deno.execPath(), {
    args: denoArgs(args),
    env: { HYPERCORE_DATA_DIR: dataDir, NO_COLOR: "1" },
    stdin: "null",
    stdout: "null",
    stderr: "piped",
  });
}

/** Returns the duration of a successful command, milliseconds. */
async function duration(args: readonly string[]): Promise<number> {
  const beganMs = performance.now();
  const { success, stderr } = await run(args).output();
  if (!success) throw new Error(`Cannot measure "${args[0]}": ${new TextDecoder().decode(stderr)}`);
  return performance.now() - beganMs;
}

/** Starts a command. Returns the milliseconds until the host name `LABEL.example.com` leads to the revision. */
async function firstResponse(
  args: readonly string[],
  { revision, label }: { revision: string; label: string },
): Promise<number> {
  const beganMs = performance.now();
  const ended = duration(args);
  let tookMs: number | undefined;
  const look = async () => {
    while ((await pageOf(label, { port: HOST_PORT }))?.text.trim() !== revision) {
      if (performance.now() - beganMs > DEADLINE_MS) {
        throw new Error(`"${label}" does not lead to "${revision}"`);
      }
      await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
    }
    tookMs = performance.now() - beganMs;
  };
  await Promise.all([ended, look()]);
  return tookMs!;
}

async function countWorkloads(): Promise<number> {
  const { states = [] } = await api.call<{ states?: { workloads?: unknown[] }[] }>("List", {});
  return states.reduce((sum, { workloads = [] }) => sum + workloads.length, 0);
}
