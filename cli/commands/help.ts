import { type CommandUnknownOpts, type HelpConfiguration, Option } from "@commander-js/extra-typings";
import { MOVED_COMMANDS } from "./spellings.ts";

/** The program's commands by heading, in the order of `--help`. */
const COMMAND_GROUPS = {
  "Everyday:": "up deploy ps logs exec run restart stop start down pull build config apps dashboard",
  "Applications and workloads:":
    "spawn list scale update rollback checkout kill remove inspect stats events attach cp port-forward extend move",
  "Data:": "volume backup secret image login logout",
  "Cluster:": "check node settings webhook gossip",
  "Access and trust:": "context token certificates audit policy proof beacon",
  "This machine:": "install upgrade uninstall agent completion version help",
};
const CONNECTION_FLAGS = [
  "context",
  "api",
  "api-ca",
  "api-pin",
  "token",
  "grpc-bind-addr",
  "data-dir",
  "config",
];

/** Command lines without the program's name, by command. */
const EXAMPLES: Readonly<Record<string, readonly string[]>> = {
  hypercore: ["up", "logs -f web", "exec db sh", "-p shop ps", "spawn nginx:1 --name web -p 8080:80"],
  up: ["up", "up --pull always web", "up --build --remove-orphans"],
  deploy: ["deploy", "deploy -f compose.prod.yaml -p shop --dry-run"],
  ps: ["ps", "ps shop", "ps -A"],
  logs: ["logs -f --tail 10 web", "logs --since 1h shop/db"],
  exec: ["exec db sh", "exec -T db pg_dumpall -U postgres > all.sql", "exec -it shop/web.2 sh"],
  run: ["run --rm web ./manage.py migrate", "run --rm -it alpine:3 sh"],
  stop: ["stop", "stop -t 30s db", "stop shop/worker"],
  start: ["start", "start shop/worker"],
  kill: ["kill worker", "kill -s HUP proxy"],
  down: ["down", "down -v"],
  scale: ["scale web=3", "scale shop/web=3 shop/worker=0"],
  spawn: ["spawn nginx:1 --name web -p 8080:80", "spawn redis:7 -v cache:/data -m 1g --cpus 2"],
  cp: ["cp web:/etc/nginx/nginx.conf ."],
  extend: ["extend sandbox", "extend sandbox --ttl 1h"],
  "port-forward": ["port-forward db 5432", "port-forward shop/admin 8080:80"],
};

/** Layout of `--help`: commands in groups, a command's own flags before those of the connection, and examples. */
export const HELP: HelpConfiguration = {
  subcommandTerm: (command) => [command.name(), ...command.aliases()].join(", "),
  groupItems<T extends CommandUnknownOpts | Option>(_all: T[], items: T[], headingOf: (item: T) => string) {
    const has = (name: string) => items.some((item) => item.name() === name);
    const hasOwnGroup = (name: string) =>
      items.some((item) => item.name() === name && item instanceof Option && item.helpGroupHeading);
    const groups: [string, string[]][] = items[0] instanceof Option
      ? has("api")
        ? [["Options:", []], ["Connection:", CONNECTION_FLAGS.filter((name) => !hasOwnGroup(name))]]
        : []
      : has("deploy")
      ? Object.entries(COMMAND_GROUPS).map(([heading, names]) => [heading, names.split(" ")])
      : [];
    const others = items.filter((item) => !groups.some(([, names]) => names.includes(item.name())))
      .filter((item) => !(has("deploy") && MOVED_COMMANDS.has(item.name())));
    return new Map([
      ...groups.map(([heading, names]) =>
        [heading, names.flatMap((name) => items.filter((item) => item.name() === name))] as const
      ),
      ...Map.groupBy(others, headingOf),
    ]);
  },
  commandDescription(command) {
    const examples = command.parent?.parent ? [] : EXAMPLES[command.name()] ?? [];
    const lines = examples.map((example) => `\n  hypercore ${example}`).join("");
    return command.description() + (lines && `\n\nExamples:${lines}`);
  },
};
