import { Argument, Command, Option } from "@commander-js/extra-typings";
import { addAccessCommands } from "./access/mod.ts";
import { addAgentOptions } from "./agent/mod.ts";
import { addAppCommands } from "./apps/mod.ts";
import { addClusterCommands } from "./cluster/mod.ts";
import { addContextCommands } from "./contexts/mod.ts";
import { addInstallCommands } from "./install/mod.ts";
import type { Io } from "../io.ts";
import {
  accumulated,
  addClientOptions,
  clientCommand,
  collected,
  configOption,
  jsonOption,
  parsed,
  workloadCommand,
} from "../options/mod.ts";
import {
  parseEnvEntry,
  parseImageRef,
  parseInteger,
  parseMemoryMib,
  parseMilliCpus,
  parsePair,
  parsePorts,
  parseWorkloadId,
  type PortTarget,
} from "../parse/values.ts";
import { parseMoment } from "../parse/duration.ts";
import { addRunOptions, addSpawnOptions } from "./workloads/spawn_options.ts";
import { applySettings, onlyFlag } from "../options/settings.ts";
import { exitCode, type Finish } from "../exit.ts";
import { addOffsiteCommands } from "./offsite/mod.ts";
import { addSecretCommands } from "./secrets/mod.ts";
import { addTrustCommands } from "./trust/mod.ts";
import { versionText } from "../version.ts";
import { addVolumeCommands } from "./volumes/mod.ts";

/** Maximum grace period of a stop, milliseconds: a day. */
const MAX_GRACE_MS = 86_400_000;
/** Maximum value of `--tail`, in lines. */
const MAX_TAIL = 1_000_000;

/** Creates the command tree of `hypercore`. The code of each command is imported lazily. `finish` receives the exit code. */
export function buildProgram(io: Io, finish: Finish): Command {
  const program = new Command("hypercore");
  program.description("Leaderless container orchestrator: every node runs the same agent.")
    .enablePositionalOptions()
    .version(versionText(), "-V, --version", "print the version")
    .addHelpText(
      "after",
      "\nEvery flag is also HYPERCORE_<FLAG> and a key of the TOML file given by --config.",
    );

  const agent = program.command("agent");
  const readAgentOptions = addAgentOptions(agent);
  agent.alias("cluster")
    .description("run this node's agent")
    .argument("[address]", "address of a member to join")
    .addOption(onlyFlag(new Option("--stop-workloads", "stop what an earlier agent left running, and exit")))
    .enablePositionalOptions()
    .passThroughOptions(false)
    .action(async (address, flags) => {
      const { agent, stopWorkloads } = await import("./agent/agent.ts");
      const options = readAgentOptions();
      finish(await (flags.stopWorkloads ? stopWorkloads(options, io) : agent(address, options, io)));
    });

  for (const parent of [program, agent]) {
    addWorkloadCommands(parent, io, finish);
  }
  addAppCommands(program, io, finish);
  addSessionCommands(program, io, finish);
  addImageCommands(program, io, finish);
  addPolicyCommands(program, io, finish);
  addTrustCommands(program, io, finish);
  addAccessCommands(program, io, finish);
  addVolumeCommands(program, io, finish);
  addOffsiteCommands(program, io, finish);
  addSecretCommands(program, io, finish);
  addClusterCommands(program, io, finish);
  addContextCommands(program, io, finish);
  addInstallCommands(program, io, finish);

  program.command("version").description("print version, build and runtime")
    .addOption(jsonOption())
    .action(async (options) => {
      const { version } = await import("../version.ts");
      finish(await version({ json: options.json === true }, io));
    });
  program.command("completion").description("print a completion script for a shell")
    .addArgument(new Argument("<shell>", "which shell").choices(["bash", "zsh", "fish"] as const))
    .action(async (shell) => {
      const { completionScript } = await import("./completion.ts");
      await io.out(completionScript(program, shell));
      finish(exitCode.ok);
    });

  const names = program.command("names", { hidden: true }).description("print names for completion scripts");
  addClientOptions(names)
    .addArgument(
      new Argument("<kind>").choices(["workloads", "nodes", "images", "apps", "contexts"] as const),
    )
    .action(async (kind, options) => {
      const { names } = await import("./names.ts");
      finish(await names(kind, options, io));
    });

  program.hook("preAction", (_root, command) => applySettings(command, io));
  return program;
}

function graceOption() {
  const parse = (text: string) => parseInteger(text, 0, MAX_GRACE_MS);
  return parsed("--grace <ms>", "wait before SIGKILL (default: as spawned)", parse);
}

/** Adds the commands spawn, list, stop and logs to `parent`: the top level or, for compatibility, `cluster`. */
function addWorkloadCommands(parent: Command, io: Io, finish: Finish): void {
  const spawn = parent.command("spawn").description("start a workload");
  const readSpawnOptions = addSpawnOptions(spawn);
  addClientOptions(spawn).argument("[image...]", "the image, and after -- what replaces its command")
    .usage("[options] IMAGE [-- ARGUMENT…]")
    .action(async (words, options) => {
      const { spawn } = await import("./workloads/spawn.ts");
      finish(await spawn(words, { ...options, ...readSpawnOptions() }, io));
    });
  clientCommand(parent, "list").aliases(["ps", "ls"]).description("list workloads")
    .addOption(jsonOption())
    .option("-q, --quiet", "ids only")
    .action(async (options) => {
      const { list } = await import("./workloads/list.ts");
      finish(await list(options, io));
    });
  clientCommand(parent, "stop").alias("rm").description("stop and remove workloads")
    .argument("[ids...]", "ids or names")
    .addOption(parsed("--id <id>", "id or name, instead of the argument", parseWorkloadId))
    .addOption(graceOption())
    .option("--volumes", "also delete its volumes and their data")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stop } = await import("./workloads/stop.ts");
      finish(await stop(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
  clientCommand(parent, "logs").description("print the logs of workloads")
    .argument("[ids...]", "ids or names")
    .addOption(parsed("--id <id>", "id or name, instead of the argument", parseWorkloadId))
    .option("-f, --follow", "follow new output, also when a workload restarts or moves")
    .addOption(parsed("-n, --tail <lines>", "only the last lines", (text) => parseInteger(text, 0, MAX_TAIL)))
    .addOption(
      parsed("--since <time>", "only lines since a time, or for a duration such as 10m", parseMoment),
    )
    .addOption(parsed("--until <time>", "only lines until a time", parseMoment))
    .option("-t, --timestamps", "print the time of each line")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { logs } = await import("./workloads/logs.ts");
      finish(await logs(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
}

function addSessionCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "stats").alias("top").description(
    "show the resource use of workloads, refreshed on a terminal",
  )
    .argument("[ids...]", "ids or names; all workloads by default")
    .option("--no-stream", "print it once")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stats } = await import("./workloads/stats.ts");
      finish(await stats(ids, options, io));
    });
  clientCommand(program, "cp").description("copy files between a workload and this machine")
    .argument("<source>", "ID:/path or a local path; - reads a tar archive")
    .argument("<target>", "ID:/path or a local path; - writes a tar archive")
    .option("-a, --archive", "keep owners and all permissions")
    .action(async (source, target, options) => {
      const { cp } = await import("./workloads/cp.ts");
      finish(await cp(source, target, options, io));
    });
  workloadCommand(program, "inspect").description("show a workload; with --json everything known about it")
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { inspect } = await import("./workloads/inspect.ts");
      finish(await inspect(id ?? options.id, options, io));
    });
  workloadCommand(program, "restart").description(
    "end a workload's process and start it again, with its files, or replace the replicas of an application",
  )
    .addOption(graceOption())
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { restart } = await import("./workloads/restart.ts");
      finish(await restart(id ?? options.id, options, io));
    });
  workloadCommand(program, "attach").description("connect to a workload's input and output")
    .option("--no-stdin", "do not connect standard input")
    .option("--detach-keys <keys>", "key sequence that detaches", "ctrl-p,ctrl-q")
    .option("--no-sig-proxy", "do not forward signals")
    .addOption(
      parsed("-n, --tail <lines>", "show the last lines first", (text) => parseInteger(text, 0, MAX_TAIL)),
    )
    .action(async (id, options) => {
      const { attach } = await import("./workloads/attach.ts");
      finish(await attach(id ?? options.id, options, io));
    });
  const run = program.command("run").description("run a command in a new container until its end");
  const readRunOptions = addRunOptions(run);
  addClientOptions(run).passThroughOptions()
    .argument("[image...]", "the image, and arguments of its command")
    .usage("[options] IMAGE [ARGUMENT…]")
    .action(async (words, options) => {
      const { run } = await import("./workloads/run.ts");
      finish(await run(words, { ...options, ...readRunOptions() }, io));
    });
  clientCommand(program, "exec").description("run a command inside a workload")
    .addOption(parsed("--id <id>", "the workload, instead of the first argument", parseWorkloadId))
    .option("-i, --interactive", "connect standard input")
    .option("-t, --tty", "allocate a terminal")
    .addOption(
      collected(
        "-e, --env <K=V|K>",
        "environment variable; K alone takes its value from here",
        parseEnvEntry,
      ),
    )
    .option("-u, --user <user[:group]>", "run as, by name or number")
    .option("-w, --workdir <dir>", "working directory")
    .option("--detach-keys <keys>", "key sequence that detaches", "ctrl-p,ctrl-q")
    .passThroughOptions()
    .argument("[id...]", "the workload, the command and its arguments")
    .usage("[options] ID COMMAND [ARGUMENT…]")
    .action(async (words, options) => {
      const { exec } = await import("./workloads/exec.ts");
      finish(await exec(words, options, io));
    });
}

function addImageCommands(program: Command, io: Io, finish: Finish): void {
  const image = program.command("image").description("pull, load, push, list and remove images");
  clientCommand(image, "pull").description("pull an image from its registry")
    .addArgument(new Argument("<ref>", "image").argParser((text: string) => text))
    .addOption(jsonOption())
    .action(async (ref, options) => {
      const { imagePull } = await import("./images/image.ts");
      finish(await imagePull(ref, options, io));
    });
  clientCommand(image, "load").description("load a docker-archive or OCI-layout tar")
    .argument("[file]", "the archive; standard input without it")
    .option("--name <ref>", "name of the image, or repository of several, which keep their tags")
    .addOption(jsonOption())
    .action(async (file, options) => {
      const { imageLoad } = await import("./images/image.ts");
      finish(await imageLoad(file, options, io));
    });
  clientCommand(image, "push").description(
    "load an image of docker or podman, without layers that a node has",
  )
    .argument("<ref>", "image")
    .option("--archive <file>", "OCI archive with the image, instead of docker and podman")
    .addOption(jsonOption())
    .action(async (ref, options) => {
      const { imagePush } = await import("./images/image.ts");
      finish(await imagePush(ref, options, io));
    });
  for (const list of [clientCommand(image, "list").alias("ls"), clientCommand(program, "images")]) {
    list.description("list the node's images")
      .addOption(jsonOption())
      .action(async (options) => {
        const { imageList } = await import("./images/image.ts");
        finish(await imageList(options, io));
      });
  }
  clientCommand(image, "rm").description("remove an image")
    .argument("<ref>", "image")
    .addOption(jsonOption())
    .action(async (ref, options) => {
      const { imageRemove } = await import("./images/image.ts");
      finish(await imageRemove(ref, options, io));
    });
}

function addPolicyCommands(program: Command, io: Io, finish: Finish): void {
  const policy = program.command("policy").description("check policies, and explain placements");
  policy.command("check").description("check policy files, without an agent")
    .argument("<files...>", "policy files")
    .addOption(configOption())
    .addOption(jsonOption())
    .action(async (files, options) => {
      const { policyCheck } = await import("./policy/policy.ts");
      finish(await policyCheck(files, options, io));
    });
  clientCommand(policy, "show").description("print the policy of the agent")
    .addOption(jsonOption())
    .action(async (options) => {
      const { policyShow } = await import("./policy/policy.ts");
      finish(await policyShow(options, io));
    });
  clientCommand(policy, "explain")
    .description("show which nodes would run a workload, and why others refuse; start nothing")
    .argument("[file]", "policy file, or the name of a policy on the agent; the cluster's alone without it")
    .addOption(parsed("--image-ref <ref>", "image", parseImageRef))
    .addOption(parsed("--image <ref>", "the same as --image-ref", parseImageRef))
    .addOption(parsed("--cpu <count>", "vCPUs (default: 1)", parseMilliCpus))
    .addOption(parsed("--mem <MiB>", "memory (default: 512)", parseMemoryMib))
    .addOption(
      accumulated(
        "--ports <host:container,…>",
        "host ports",
        (text, previous: Map<number, PortTarget> | undefined) => parsePorts(text, previous),
      ),
    )
    .addOption(collected("--env <K=V>", "environment variable; only its name matters", parseEnvEntry))
    .addOption(collected("--label <K=V>", "label", parsePair))
    .addOption(new Option("--runtime <name>", "runtime (default: runc)"))
    .addOption(new Option("--alone", "ignore the cluster's policy"))
    .addOption(jsonOption())
    .action(async (file, options) => {
      const { policyExplain } = await import("./policy/policy.ts");
      finish(await policyExplain(file, options, io));
    });
}
