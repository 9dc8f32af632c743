import { setTimeout as delay } from "node:timers/promises";
import { operationText } from "../../../runtime/lib/wording/progress_text.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { listOn } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE } from "../../e2e/support/postgres_table.ts";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { NodeMeter } from "../../support/node_meter.ts";
import { postgresImage } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { MirroredNodes, POLL_MS } from "./mirrored_nodes.ts";
import { type DataAccess, ProjectData, STEP_MS } from "./project_data.ts";
import type { Silence } from "./watches.ts";

const NODES = 3;
/** The short wait before a failback still lets the benchmark tell the failback from the resync. */
const FLAGS = ["--profile", "lan", "--failback-after", "20s"];
const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    restart: always
    ports: ["5432:5432"]
    volumes: ["db:${DATA}"]
    healthcheck: { test: psql -c select, interval: 2s, start_period: 10m }
  web: { image: bench/site:1, init: true, restart: always, volumes: ["./uploads:/uploads"] }
volumes: { db: }`;

/**
 * The project `site`, which starts in Docker on the first of three nodes. It has PostgreSQL in a volume, and uploaded files in the
 * project's directory.
 */
export class MigratedProject extends MirroredNodes {
  protected volumes: readonly string[] = [];
  /** The machine of the database's clients, which is not a node. */
  readonly clientHost = this.lan.hosts[NODES];
  readonly data = new ProjectData(this.clientHost, () => this.#access());
  /** Measures the commands of {@linkcode inTerminal}. */
  readonly commandMeter = this.owned.use(NodeMeter.create(this.clientHost));
  #project!: DockerProject;

  private constructor(lan: TestLan, private readonly bundle: string) {
    super(lan, { bundle, flags: FLAGS });
  }

  /** Starts the agents of a bundle, and the project in Docker, without data. */
  static async create(bundle: string): Promise<MigratedProject> {
    await using undo = new AsyncDisposableStack();
    const project = undo.use(new MigratedProject(await TestLan.create(NODES + 1), bundle));
    await project.growTo(NODES);
    await project.#startInDocker();
    undo.move();
    return project;
  }

  /** Address at which clients reach the database. After the migration, that is a node which is never killed. */
  get address(): string {
    return TestLan.address(this.volumes.length === 0 ? 0 : 1);
  }

  /** Runs the command line in a terminal in the project's directory. Throws if the command fails. */
  async inTerminal(words: readonly string[], silence: Silence): Promise<void> {
    const { agent, dir, env } = this.#project;
    const line = [...this.commandMeter.wrapper, ...invocation(words, [], this.bundle).flat()]
      .map((word) => `'${word}'`).join(" ");
    const script = `stty cols 160 rows 24; cd '${dir}'; exec ${line}`;
    const child = agent.host.spawn(
      "timeout",
      [`${STEP_MS / 1_000}`, "script", "-qefc", script, "/dev/null"],
      {
        env: { ...agent.cliEnv(env), TERM: "xterm" },
        stdin: "piped",
        stdout: "piped",
      },
    );
    for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) silence.note(text);
    await child.stdin.close();
    const { code } = await child.status;
    if (code !== 0) throw new Error(`hypercore ${words.join(" ")} ended with ${code}`);
  }

  /** Takes note of the migrated volumes, and frees the disk space of the data that Docker has used. */
  async finishMigration(): Promise<void> {
    const { agent, docker } = this.#project;
    this.volumes = (await volumesOn(agent)).map(({ name }) => name);
    const { text } = await agent.call("hypercore.v1.CoverService/Settle", { application: "site" });
    const volume = (await docker.ok("volume", "inspect", "--format", "{{.Mountpoint}}", "site_db")).trim();
    const paths = [volume, JSON.parse(text).covers[0].original];
    const request = { program: "find", args: [...paths, "-mindepth", "1", "-delete"], timeoutMs: STEP_MS };
    const { code, stderr } = await agent.host.runCommand(request);
    if (code !== 0) throw new Error(`Cannot delete the data of Docker's project: ${stderr}`);
  }

  /** Waits until both services run on the first node, or both run on other nodes. */
  async untilRunning({ isAtHome }: { isAtHome: boolean }): Promise<void> {
    await until("both services run", async () => {
      await delay(POLL_MS);
      const running = (await listOn(this.liveAgent)).filter(({ status }) => status === "running");
      return running.filter(({ node }) => (node === this.agents[0].name) === isAtHome).length === 2;
    }, STEP_MS);
  }

  /** Waits until the volumes have two copies in sync. Passes on the progress that `volume list` would show. */
  async untilResynced(silence: Silence): Promise<void> {
    let isDone = false;
    const watch = async () => {
      for (; !isDone; await delay(POLL_MS)) {
        const { text } = await this.agents[1].call("hypercore.v1.VolumeService/ListOperations");
        const { operations = [] } = JSON.parse(text);
        silence.note(operations.map(progressLine).join("\n"));
      }
    };
    await Promise.all([watch(), this.untilInSync(2, STEP_MS).finally(() => isDone = true)]);
  }

  async #startInDocker(): Promise<void> {
    const [agent] = this.agents;
    const docker = this.owned.use(await TestDocker.start(agent.host));
    await docker.load(busyboxImage(), "bench/site:1");
    await docker.load(await postgresImage(), IMAGE);
    this.#project = await DockerProject.create("site", { agent, docker, files: { "compose.yaml": COMPOSE } });
    await this.#project.compose("up", "--detach");
  }

  async #access(): Promise<DataAccess> {
    const { address } = this;
    if (this.volumes.length === 0) return { address, uploads: `${this.#project.dir}/uploads` };
    const { id, node } = (await listOn(this.liveAgent))
      .find(({ name, status }) => name.includes("web") && status === "running")!;
    const [pid] = this.agents.find(({ name }) => name === node)!.workloadPids(id);
    return { address, uploads: `/proc/${pid}/root/uploads` };
  }
}

/** Formats a `VolumeOperation` in JSON, which has its numbers as strings and omits zeros. */
function progressLine(operation: Record<string, string>): string {
  const { volume, kind, node } = operation;
  const [doneBytes, totalBytes, bytesPerSecond] = ["doneBytes", "totalBytes", "bytesPerSecond"]
    .map((field) => Number(operation[field] ?? 0));
  return `${volume}: ${operationText({ kind, node, doneBytes, totalBytes, bytesPerSecond })}`;
}
