import { setTimeout as delay } from "node:timers/promises";
import { invocation } from "../../e2e/support/deno_args.ts";
import { API_PORT, LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import type { Comparison } from "./comparison.ts";

const IMAGE_NAME = "docker.io/bench/idle:1";
const IDLE = ["sh", "-c", "echo started; exec sleep 100000"];
const CONTAINERS = 50;
/** Time without commands after which memory is measured, milliseconds. */
const IDLE_MS = 90_000;
/** Prints the duration of a command in microseconds, without the time to enter its namespace. */
const TIMED = 'began=${EPOCHREALTIME/[.,]}; "$@" >/dev/null && echo $((${EPOCHREALTIME/[.,]} - began))';

const FETCH = `await (await fetch("http://127.0.0.1:${API_PORT}/")).text();`;
/** Programs that show Deno's share of `ps`. Commander needs `node:process`, and the stored code `node:vm`. */
const CONTROLS = {
  "an empty program": "",
  "one `fetch`": FETCH,
  "one `fetch`, and Node's modules": `import "node:process"; import "node:vm"; ${FETCH}`,
};

/** Compares short commands as whole processes with Docker's, on a node with one container. */
export async function commands(owned: AsyncDisposableStack): Promise<Comparison[]> {
  if (!hasExecutable()) return [];
  const { agent, docker } = await startSystems(owned);
  await agent.ok("spawn", IMAGE_NAME, "--name", "idle", "--", ...IDLE);
  await docker.ok("run", "--detach", "--name", "idle", IMAGE_NAME, ...IDLE);
  const ps = { args: ["ps"], target: 2.5 };
  const controls = Object.entries(CONTROLS).map(([name, text], i) => {
    const file = `${agent.dir}/control${i}.js`;
    Deno.writeTextFileSync(file, `${text} Deno.exit();`);
    return {
      ...ps,
      name: `control of \`ps\`: ${name}`,
      words: [Deno.execPath(), "run", "-A", "--no-config", file],
    };
  });
  const own = [
    ps,
    { args: ["logs", "idle"], target: 3 },
    { args: ["exec", "idle", "true"], target: 1.5 },
    { args: ["run", "--rm", IMAGE_NAME, "true"], target: 0.9 },
  ].map((each) => ({ ...each, name: `\`${each.args[0]}\``, words: invocation(each.args).flat() }));
  return [...own, ...controls].map(({ name, words, args, target }) => ({
    title: `${name}, ms`,
    isTime: true,
    own: () => durationMs(agent.host, { words, env: agent.cliEnv() }),
    peers: [{
      name: "Docker",
      load: () => durationMs(docker.host, { words: [docker.program, ...args], env: docker.cliEnv }),
      target,
    }],
  }));
}

/** Compares the memory of an idle node with Docker's: daemons and shims, without the containers. */
export async function idleMemory(owned: AsyncDisposableStack): Promise<Comparison[]> {
  if (!hasExecutable()) return [];
  const { agent, docker } = await startSystems(owned);
  const file = `${agent.dir}/idle.json`, project = ["--file", file, "--project-name", "bench"];
  const deploy = { replicas: CONTAINERS, resources: { reservations: { memory: "16M" } } };
  await Deno.writeTextFile(
    file,
    JSON.stringify({ services: { idle: { image: IMAGE_NAME, command: IDLE, restart: "always", deploy } } }),
  );
  await agent.ok("deploy", ...project);
  await docker.ok("compose", ...project, "up", "--detach");
  await delay(IDLE_MS);
  return [{
    title: `idle memory with ${CONTAINERS} containers, MiB`,
    isTime: true,
    own: () => memoryMebibytes(agent.host),
    peers: [{ name: "Docker", load: () => memoryMebibytes(docker.host), target: 1.05 }],
  }];
}

function hasExecutable(): boolean {
  if (Deno.env.has("HYPERCORE_PROGRAM")) return true;
  console.error("this row needs the absolute path of an executable in HYPERCORE_PROGRAM");
  return false;
}

async function startSystems(owned: AsyncDisposableStack): Promise<{ agent: LiveAgent; docker: TestDocker }> {
  // With the default number of workers.
  const agent = owned.use(await LiveAgent.start({ flags: ["--proxy-workers", "0"] }));
  const docker = owned.use(await TestDocker.start(owned.use(await TestHost.create())));
  for (const each of [agent, docker]) await each.load(await busyboxImage(), IMAGE_NAME);
  return { agent, docker };
}

async function durationMs(
  host: TestHost,
  { words, env }: { words: string[]; env: Record<string, string> },
): Promise<number> {
  const args = ["-c", TIMED, "bash", ...words];
  const { code, stdout, stderr } = await host.runCommand({
    program: "bash",
    args,
    env,
    timeoutMs: DEADLINE_MS,
  });
  if (code !== 0) throw new Error(`Cannot run "${words.join(" ")}": ${stderr}`);
  return Number(stdout) / 1000;
}

/**
 * Returns the anonymous memory of the processes in a host's network, plus each of their mapped files once. PSS would share files with
 * the other system.
 */
async function memoryMebibytes(host: TestHost): Promise<number> {
  let anonymous = 0;
  const files = new Map<string, number>();
  const { stdout } = await new Deno.Command("sh", {
    args: ["-c", 'for pid in $(ip netns pids "$0"); do cat "/proc/$pid/smaps"; done', host.name],
  }).output();
  const mappings = new TextDecoder().decode(stdout).matchAll(
    /^\w+-\w+ \S+ (.*)[^]*?^Rss: +(\d+)[^]*?^Anonymous: +(\d+)/gm,
  );
  for (const [, file, resident, own] of mappings) {
    anonymous += Number(own);
    files.set(file, Math.max(files.get(file) ?? 0, Number(resident) - Number(own)));
  }
  return files.values().reduce((sum, size) => sum + size, anonymous) / 1024;
}
