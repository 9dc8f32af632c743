/**
 * The commands for the cluster and its nodes: members, joins (over ssh: node_add.ts), gossip keys, events and queries,
 * moving workloads away from a node (drain.ts), and the loss of nodes (node_lost.ts).
 */

import { Argument, type Command, type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { DEFAULT_HEADING } from "../option_groups.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  addLocalOptions,
  argument,
  clientCommand,
  collected,
  jsonOption,
  lazyAction,
  parsed,
  switchOption,
} from "../../options/mod.ts";
import { parseDuration } from "../../parse/duration.ts";
import { advertiseOption } from "../agent/options.ts";
import { parseSshDestination } from "../../parse/ssh_destination.ts";
import { parseInteger, parsePair } from "../../parse/values.ts";
import { addAttestCommand, addIdentityCommands } from "../trust/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { addNodeListing } from "./listing.ts";

/** Maximum value of `--timeout` in `hypercore gossip query`, in milliseconds. */
const MAX_QUERY_MS = 600_000;

/** Adds the commands for members, join tokens, events, queries, gossip keys and nodes. */
export function addClusterCommands(program: Command, io: Io, finish: Finish): void {
  const gossip = program.command("gossip").description(
    "low-level commands for gossip (Serf), the protocol by which nodes find and monitor each other",
  );
  addProbeCommands(gossip, io, finish);
  addMessageCommands(gossip, io, finish);
  addKeyCommands(gossip, io, finish);
  addMoveCommand(program, io, finish);

  const node = addNodeListing(program, io, finish);
  addNodeCommands(node, io, finish);
  addDrainCommands(node, io, finish);
  addMemberCommands(node, io, finish);
  addJoinTokenCommands(node, io, finish);
  addIdentityCommands(node, io, finish);
  addAttestCommand(node, io, finish);
  addRevocationCommands(node, io, finish);
}

function addMemberCommands(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "join").description("connect this node to other nodes of the cluster, by address")
    .argument("<addresses...>", "host[:port] of the nodes to contact")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).join, { io, finish }));
  clientCommand(parent, "leave").description(
    "take this node out of the cluster and stop its agent; its containers keep running",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).leave, { io, finish }));
  clientCommand(parent, "info").description("show the state of this node's agent and of its cluster")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./info.ts")).info, { io, finish }));
}

function addDrainCommands(parent: Command, io: Io, finish: Finish): void {
  for (const verb of ["cordon", "uncordon"] as const) {
    clientCommand(parent, verb)
      .description(
        verb === "cordon"
          ? "stop placing new workloads on a node; its current workloads keep running"
          : "allow new workloads on a node again, after cordon or drain",
      )
      .argument("<node>", "name or id of the node")
      .addOption(jsonOption())
      .action(async (node, options) => {
        const { cordon } = await import("./drain.ts");
        finish(await cordon({ node, cordoned: verb === "cordon" }, options, io));
      });
  }
  clientCommand(parent, "drain").description(
    "move a node's workloads to other nodes, and place no new ones on it until uncordon",
  )
    .argument("<node>", "name or id of the node")
    .addOption(minUptimeOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./drain.ts")).drain, { io, finish }));
}

function addMoveCommand(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "move").description(
    "move a workload and its volumes to another node; it keeps its id and URL",
  )
    .argument("<id>", "id or name of the workload")
    .option("--to <node>", "name or id of the target node (default: chosen by the scheduler)")
    .addOption(minUptimeOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./drain.ts")).move, { io, finish }));
}

function addProbeCommands(gossip: Command, io: Io, finish: Finish): void {
  clientCommand(gossip, "force-leave").description(
    "mark a failed node as having left, so that the others stop trying to reach it",
  )
    .argument("<node>", "node name")
    .option("--prune", "also remove the node from the list of nodes")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).forceLeave, { io, finish }));
  clientCommand(gossip, "rtt").description("estimate the round-trip time between two nodes")
    .argument("<node>", "node name")
    .argument("[other]", "node name (default: this agent's node)")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./gossip.ts")).rtt, { io, finish }));
  clientCommand(gossip, "reachability").description("check which nodes respond to gossip")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./gossip.ts")).reachability, { io, finish }));
}

function addRevocationCommands(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "revoke").description(
    "permanently ban a node that you no longer trust, and replace the cluster's keys",
  )
    .argument("<node>", "name or id of the node")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./members.ts")).revoke, { io, finish }));
  clientCommand(parent, "review").description(
    "list the changes, such as to tokens or settings, that revoked nodes made and you have not yet confirmed",
  )
    .argument("[node]", "name or id of a revoked node (default: all revoked nodes)")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./members.ts")).review, { io, finish }));
  const descriptions = {
    confirm: "accept the changes that a revoked node made; quarantined changes take effect again",
    discard: "discard the quarantined changes that a revoked node made",
  };
  for (const verb of ["confirm", "discard"] as const) {
    clientCommand(parent, verb).description(descriptions[verb])
      .argument("<node>", "name or id of the revoked node")
      .argument("[subjects...]", "the changes, as `node review` lists them (default: all)")
      .addOption(jsonOption())
      .action(async (node, subjects, options) => {
        const { decide } = await import("./members.ts");
        finish(await decide({ verb, node, subjects }, options, io));
      });
  }
}

function addJoinTokenCommands(parent: Command, io: Io, finish: Finish): void {
  const tokens = parent.command("join-token").description(
    "manage the tokens that let new machines join the cluster",
  );
  clientCommand(tokens, "create").description(
    "create a join token, and print the command to run on the new machine",
  )
    .addOption(
      parsed(
        "--ttl <duration>",
        "how long the token is valid, e.g. 10m or 24h",
        (text) => parseDuration(text, { minMs: 1_000, maxMs: 30 * 86_400_000 }),
      ).default(3_600_000, "1h"),
    )
    .addOption(
      parsed(
        "--uses <count>",
        "number of nodes that can join with the token",
        (text) => parseInteger(text, 1, 1_000),
      )
        .default(1),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).createJoinToken, { io, finish }));
  clientCommand(tokens, "list").description("list the join tokens that have not expired")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).listJoinTokens, { io, finish }));
  clientCommand(tokens, "remove").description("revoke a join token")
    .argument("<token>", "id of the join token")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./join.ts")).removeJoinToken, { io, finish }));
}

function addMessageCommands(gossip: Command, io: Io, finish: Finish): void {
  clientCommand(gossip, "event").description("send a custom Serf event to every node")
    .argument("<name>", "event name")
    .argument("[payload]", "text to send; - reads it from standard input")
    .option("--no-coalesce", "deliver this event even if a newer event with the same name follows at once")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./gossip.ts")).event, { io, finish }));
  clientCommand(gossip, "query").description("send a Serf query to the nodes, and print their responses")
    .argument("<name>", "query name")
    .argument("[payload]", "text to send; - reads it from standard input")
    .addOption(collected("--node <name>", "ask only this node", (text) => text))
    .addOption(collected("--tag <K=regexp>", "ask only nodes that have a matching tag", parsePair))
    .option("--no-ack", "do not ask the nodes to acknowledge the query")
    .addOption(
      parsed(
        "--relay-factor <count>",
        "number of other nodes that also relay each response, in case packets are lost",
        (text) => parseInteger(text, 0, 255),
      ),
    )
    .addOption(
      parsed(
        "--timeout <duration>",
        "how long to wait for responses, e.g. 5s",
        (text) => parseDuration(text, { minMs: 1, maxMs: MAX_QUERY_MS }),
      ),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./gossip.ts")).query, { io, finish }));
}

function addKeyCommands(gossip: Command, io: Io, finish: Finish): void {
  gossip.command("keygen").description("generate and print a key for encrypting gossip")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./keys.ts")).keygen, { io, finish }));
  clientCommand(gossip, "keys").description(
    "manage the keys that encrypt gossip; install, use and remove work only in clusters without join tokens",
  )
    .addArgument(
      new Argument("<operation>", "what to do").choices(
        ["show", "list", "ls", "install", "use", "remove", "rm", "rotate"] as const,
      ),
    )
    .argument(
      "[key]",
      "key in base64, or @file; needed for install, use and remove, and optional for rotate",
    )
    .addOption(jsonOption())
    .action(async (word, key, options) => {
      const operation = word === "ls" ? "list" : word === "rm" ? "remove" : word;
      const { keys } = await import("./keys.ts");
      finish(await keys({ operation, key }, options, io));
    });
}

function addNodeCommands(node: Command, io: Io, finish: Finish): void {
  addSshCommands(node, io, finish);
  const allowances =
    "/PATH, /PATH:ro, /PATH:suid, device:NAME, host-network, host-pid or privileged, each for one application if it follows app:NAME:; " +
    "port:NUMBER; docker-mounts; app:NAME:docker-socket or app:NAME:share:ADDRESS, which apply to all nodes";
  addLocalOptions(node.command("allow")).description(
    "allow workloads to use a path, device, port or privilege of this machine; without arguments, list what is allowed",
  )
    .argument("[what...]", allowances)
    .action(async (texts, options) => {
      const { changeAllowlist } = await import("./node_allow.ts");
      finish(await changeAllowlist(texts, { ...options, isAllowed: true }, io));
    });
  addLocalOptions(node.command("disallow")).description(
    "withdraw a permission given with `node allow` or `deploy`, and stop the workloads that need it",
  )
    .argument("<what...>", allowances)
    .addOption(switchOption("-y, --yes", "stop the workloads without asking"))
    .action(async (texts, options) => {
      const { changeAllowlist } = await import("./node_allow.ts");
      finish(await changeAllowlist(texts, { ...options, isAllowed: false }, io));
    });
  addLocalOptions(node.command("forget-disk")).description(
    "let workloads start without an unmounted disk of this machine, after you have moved their files off it",
  )
    .argument("<path>", "the path that a workload mounts, or the disk's mount point for all paths on it")
    .action(lazyAction(async () => (await import("./node_forget_disk.ts")).forgetDisk, { io, finish }));
  clientCommand(node, "remove")
    .description(
      "remove a healthy node from the cluster, after moving its workloads and data to the other nodes",
    )
    .argument("<node>", "name or id of the node")
    .addOption(switchOption("-y, --yes", "do not ask for confirmation"))
    .option("--dry-run", "show what would move and what blocks the removal, without changing anything")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./node_remove.ts")).nodeRemove, { io, finish }));
  clientCommand(node, "lost")
    .description(
      "declare dead nodes permanently lost, and restart their workloads from mirrors or backups; data that only they had is discarded",
    )
    .argument("<node...>", "names or ids of the nodes")
    // Accept `--yes` only on the command line. From a variable or settings file, it would silently confirm
    // every later `node lost`.
    .addOption(switchOption("-y, --yes", "do not ask for confirmation"))
    .option("--dry-run", "show what would be restored and what would be lost, without changing anything")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./node_lost.ts")).nodeLost, { io, finish }));
}

function addSshCommands(node: Command, io: Io, finish: Finish): void {
  const add = clientCommand(node, "add");
  redirectDataDir(add);
  add.description("install Hypercore on another machine over ssh, and add it to the cluster")
    .addArgument(
      argument(
        "<machine>",
        "[user@]host[:port]; the user must be root or be allowed to use sudo",
        parseSshDestination,
      ),
    )
    .addOption(onlyFlag(advertiseOption()))
    .addOption(onlyFlag(new Option("-i, --ssh-key <file>", "SSH private key to log in with")))
    .addOption(onlyFlag(new Option("--binary <file>", "executable to install (default: this one)")))
    .addOption(switchOption("-y, --yes", "install missing packages without asking"))
    .action(lazyAction(async () => (await import("./node_add.ts")).nodeAdd, { io, finish }));
  addLocalOptions(node.command("dial-stdio", { hidden: true })).description(
    "relay standard input and output to this node's API; run over ssh by --api ssh://",
  )
    .action(lazyAction(async () => (await import("./dial_stdio.ts")).dialStdio, { io, finish }));
  node.command("guard-deployment", { hidden: true }).description(
    "roll back a deploy if its command is killed; started by up and deploy",
  )
    .argument("<journal>", "path of the deploy's journal file")
    .action(async (path) => {
      const { runCleanupProcess } = await import("../apps/journal/cleanup_process.ts");
      const { loadRecovery } = await import("../apps/docker.ts");
      finish(await runCleanupProcess(path, { loadRecovery, io }));
    });
}

/**
 * Makes `--data-dir` of `node add` set the new node's directory (`newDataDir`). This machine's own data
 * directory can still be set by its environment variable or settings file.
 */
function redirectDataDir(add: CommandUnknownOpts): void {
  const option = add.options.find(({ long }) => long === "--data-dir")!;
  option.description = "data directory of the new node";
  option.helpGroup(DEFAULT_HEADING);
  add.on("option:data-dir", (path) => {
    add.setOptionValue("newDataDir", path);
    add.setOptionValueWithSource("dataDir", option.defaultValue, "default");
  });
}

function minUptimeOption() {
  return parsed(
    "--min-uptime <duration>",
    "how long a workload without a health check must run on the new node before the move counts as successful (default: 10s)",
    (text) => parseDuration(text, { minMs: 0, maxMs: 3_600_000 }),
  );
}
