import { type CommandUnknownOpts, Help, type HelpConfiguration, Option } from "@commander-js/extra-typings";
import { DETAILS } from "./help_details.ts";
import { groupOptions, helpKeyOf } from "./option_groups.ts";

/** Text of `hypercore --help`. help_test.ts checks that it names every command, and fits into 40 lines of 80 columns. */
const OVERVIEW = `Usage: hypercore [options] <command>

Runs Docker Compose projects on several machines (nodes), with failover.

Run a project, in the directory of its Compose file:
  up                    start or update the services, like docker compose up -d
  ps                    list the running containers
  logs                  print the services' logs
  exec, run             run a command in a running container, or in a new one
  stop, start, restart  stop, start or restart services
  rollback              go back to the previous revision
  down                  remove the services, and keep their volumes

Watch the cluster and protect its data:
  check                 show whether everything is running and backed up
  apps, ls              list the applications (deployed projects), or show one
  dashboard             print a login link for the web dashboard
  backup                create, list and restore backups, also offsite
  cp                    copy files to or from a container, or out of a backup

Manage machines and single containers:
  install, upgrade      install or upgrade Hypercore as a systemd service
  node                  list, add, drain and remove nodes
  spawn                 start one container or microVM without a Compose file
  agent, cluster        run the daemon; also: cluster spawn|list|logs|stop

More commands:
  projects              deploy, build, pull, config, scale, update, checkout,
                        remove
  containers            list, inspect, stats, events, attach, port-forward,
                        kill, move, extend
  data and images       volume, secret, image, login, logout
  cluster-wide          settings, certificates, webhook, policy, beacon, proof,
                        usage, gossip
  access                context, token, audit
  this program          uninstall, completion, version, help

As in Docker Compose, these options go before the command: -f, -p, --profile,
--env-file, --project-directory, --ansi, --progress, and also --context.
Run "hypercore COMMAND --help" for a command's options and examples.
`;

/** The subcommands of `node` by heading, in the order of its `--help`. */
const NODE_GROUPS = {
  "Show nodes:": "list info",
  "Add nodes:": "add join-token join",
  "Maintain and remove nodes:": "drain cordon uncordon remove lost leave",
  "Give workloads access to this machine:": "allow disallow forget-disk",
  "Verify and ban nodes:": "identity attest revoke review confirm discard",
  "Help:": "help",
};

/** Example command lines for `--help`, by command name. They omit the leading `hypercore`. */
export const EXAMPLES: Readonly<Record<string, readonly string[]>> = {
  up: ["up", "up --pull always web", "up --from-docker --copies 2 --backup every=1h"],
  deploy: ["deploy", "deploy -f compose.prod.yaml -p shop --dry-run"],
  ps: ["ps", "ps shop", "ps -A"],
  logs: ["logs -f --tail 10 web", "logs --since 1h shop/db"],
  exec: ["exec db sh", "exec -T db pg_dumpall -U postgres > all.sql", "exec -it shop/web.2 sh"],
  run: ["run --rm web ./manage.py migrate", "run --rm -it alpine:3 sh"],
  stop: ["stop", "stop -t 30s db", "stop shop/worker"],
  start: ["start", "start shop/worker"],
  kill: ["kill worker", "kill -s HUP proxy"],
  down: ["down", "down -v", "down --to-docker"],
  scale: ["scale web=3", "scale shop/web=3 shop/worker=0"],
  spawn: ["spawn nginx:1 --name web -p 8080:80", "spawn redis:7 -v cache:/data -m 1g --cpus 2"],
  cp: ["cp web:/etc/nginx/nginx.conf .", "cp --at latest web:/uploads/logo.png ."],
  backup: ["backup shop", "backup list shop", "backup restore shop --at 2026-01-31T12:00:00Z"],
  node: ["node add root@10.0.0.2", "node list", "node drain n2"],
  usage: ["usage", "usage shop --since 7d --json"],
  extend: ["extend sandbox", "extend sandbox --ttl 1h"],
  "port-forward": ["port-forward db 5432", "port-forward shop/admin 8080:80"],
};

/**
 * Layout of `--help`: an overview for the program itself, and for each command its examples, its subcommands,
 * its options in groups, and then details.
 */
export const HELP: HelpConfiguration = {
  minWidthToWrap: 30,
  formatHelp(command, helper) {
    if (command.parent === null) return OVERVIEW;
    // Commander creates a helper for each text, and does not tell `groupItems` whose items it passes.
    Object.assign(helper, {
      groupItems: (_all: unknown, items: Option[] | CommandUnknownOpts[]) =>
        items[0] instanceof Option
          ? groupOptions(command, items as Option[])
          : groupCommands(command, items as CommandUnknownOpts[]),
    });
    const sections = Help.prototype.formatHelp.call(helper, command, helper).trimEnd().split("\n\n");
    // Move the flags to the end. By default Commander lists subcommands last, where they are easy to miss.
    const rank = (section: string) => Number(/^.*:\n {2}-/.test(section));
    const details = (DETAILS[helpKeyOf(command)] ?? [])
      .map((paragraph) => helper.boxWrap(paragraph, helper.helpWidth ?? 80));
    return `${[...sections.sort((a, b) => rank(a) - rank(b)), ...details].join("\n\n")}\n`;
  },
  subcommandTerm: (command) => [command.name(), ...command.aliases()].join(", "),
  commandDescription(command) {
    const examples = (EXAMPLES[helpKeyOf(command)] ?? []).map((example) => `\n  hypercore ${example}`);
    return command.description() + (examples.length > 0 ? `\n\nExamples:${examples.join("")}` : "");
  },
};

/** Sorts the subcommands of `parent` under their headings. */
function groupCommands(
  parent: CommandUnknownOpts,
  commands: readonly CommandUnknownOpts[],
): Map<string, CommandUnknownOpts[]> {
  const groups = new Map(
    Object.entries(parent.name() === "node" ? NODE_GROUPS : {}).map(([heading, names]) => [
      heading,
      names.split(" ").flatMap((name) => commands.filter((command) => command.name() === name)),
    ]),
  );
  const grouped = [...groups.values()].flat();
  return groups.set("Commands:", commands.filter((command) => !grouped.includes(command)));
}
