/**
 * The Docker Compose commands that Hypercore does not support, each with what to do instead. This table and
 * `FLAGS` are consulted only for words that the parser does not know, so supported commands and flags need no
 * entry.
 */

const COMMANDS = new Map(Object.entries({
  alpha: "run Docker Compose itself for its experimental commands",
  bridge: 'run it with Docker Compose, on the file that "hypercore config" prints',
  commit: 'describe the image in a Dockerfile, and run "hypercore build"',
  convert: 'use "hypercore config"',
  create: '"hypercore up --no-deps SERVICE" creates and starts one service, and "hypercore pull" gets images',
  export: '"hypercore cp SERVICE:/PATH -" writes a tar archive',
  images:
    '"hypercore config --images" lists the images of the project, and "hypercore image list" the images of the node',
  pause: 'use "hypercore stop"; "hypercore backup" pauses the services by itself',
  port: '"hypercore ps SERVICE" shows its ports and its URL',
  publish: "run it with Docker Compose",
  push: '"hypercore build" and "hypercore image push" send images to the cluster, which needs no registry',
  top: 'use "hypercore exec SERVICE ps" for processes, or "hypercore stats" for their resource use',
  unpause: 'use "hypercore start"',
  volumes: 'use "hypercore volume list", or "hypercore config --volumes"',
  wait: '"hypercore run SERVICE" waits for a job, and exits with its code',
  watch: 'run "hypercore up --build" after each change',
}));

const REPLICA = "write SERVICE.N for a replica";
const ORPHANS = 'run "hypercore up --remove-orphans"';

/**
 * Advice for unsupported Compose flags, by command and then by flag. A key may list several flags, separated
 * by spaces. The entry "hypercore" covers the global flags before the command.
 */
const FLAGS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  hypercore: {
    "--all-resources": "leave it out; networks and volumes exist once a service uses them",
    "--compatibility": "leave it out; the limits in deploy apply anyway",
    "--insecure-registry": "download the Compose file, and give it with -f",
    "--no-ansi": "use --ansi never",
    "--parallel": "leave it out, or name one service at a time",
    "--verbose": 'use "hypercore up --verbose"',
    "-v": 'use "hypercore version"',
    "--workdir": "use --project-directory",
  },
  attach: { "--index": REPLICA, "--sig-proxy": "signals are forwarded unless --no-sig-proxy is given" },
  build: {
    "--builder": "select it with the variable BUILDX_BUILDER",
    "--check --print": '"hypercore config" checks and prints the settings of the builds',
    "-m --memory --provenance --sbom":
      'build with the builder itself, and send the image with "hypercore image push"',
    "--push": "leave it out; the images go to the cluster, which needs no registry",
    "--ssh": "set build.ssh in the Compose file",
  },
  config: {
    "--environment --variables --no-interpolate --no-env-resolution":
      "leave it out to see the values of the variables, or read the Compose files for their names",
    "--hash": '"hypercore up --dry-run" shows which services have changed',
    "--lock-image-digests --resolve-image-digests":
      '"hypercore ps --json" shows the digests of the running images',
    "--models": "run a language model as a service",
    "--no-consistency --no-normalize --no-path-resolution": "leave it out to get a checked and complete file",
  },
  cp: {
    "--all": 'copy to a job by its id, which "hypercore ps -a" shows',
    "-L --follow-link": "give the target of the symbolic link",
    "--index": REPLICA,
  },
  exec: { "--index": REPLICA, "--privileged": 'use "hypercore run --privileged SERVICE"' },
  kill: { "--remove-orphans": ORPHANS },
  logs: { "--index": REPLICA },
  ls: { "--filter": 'use "hypercore apps APP"', "--format -q --quiet": "use --json" },
  ps: { "--orphans": "orphans are listed unless you name the services" },
  pull: {
    "--parallel": "leave it out",
    "--policy": 'leave it out to pull all images; "hypercore up" pulls the missing ones',
  },
  restart: { "--no-deps": "restart its replicas instead, such as SERVICE.1" },
  rollback: { "--grant": "use --yes, which also allows an earlier image on later data" },
  rm: { "-a --all": "leave it out" },
  run: {
    "-p --publish -P --service-ports":
      'publish the port in a service, and start that with "hypercore up SERVICE"; or use "hypercore port-forward"',
    "--env-from-file": "use --env-file after run",
    "-q --quiet --quiet-build": "put --progress quiet before run",
    "--remove-orphans": ORPHANS,
    "--use-aliases": 'start it with "hypercore up SERVICE", so that others reach it by name',
  },
  start: { "--wait-timeout": 'use "hypercore up --no-recreate --wait-timeout SECONDS"' },
  stats: { "-a --all": '"hypercore ps -a" lists stopped services', "--format": "use --json" },
  up: {
    "--abort-on-container-exit --abort-on-container-failure --exit-code-from":
      '"hypercore run SERVICE" waits for a job, and exits with its code',
    "--attach --attach-dependencies --no-attach --no-log-prefix --timestamps --menu":
      'services run in the background; follow them with "hypercore logs -f"',
    "--always-recreate-deps": "name the dependencies too, with --force-recreate",
    "--no-start": '"hypercore pull" and "hypercore build" get the images and start nothing',
    "-V --renew-anon-volumes": 'run "hypercore rm -sv SERVICE" first',
    "-t --timeout": 'run "hypercore stop -t SECONDS" first, or set stop_grace_period',
    "-w --watch": 'run "hypercore up --build" after each change',
  },
};

/** Returns the error message for an unsupported Compose command, or undefined if `word` is not one. */
export function commandRefusal(word: string): string | undefined {
  const advice = COMMANDS.get(word);
  return advice && `Compose's command "${word}" is not supported: ${advice}`;
}

/**
 * Returns the error message for an unsupported Compose flag, or undefined if `flag` is not one. `names` are
 * the command's name and aliases.
 */
export function flagRefusal(names: readonly string[], flag: string): string | undefined {
  const rows = names.flatMap((name) => Object.entries(FLAGS[name] ?? {}));
  const advice = flag === "--dry-run"
    ? '"hypercore up --dry-run" shows what a deploy would change'
    : rows.find(([flags]) => flags.split(" ").includes(flag))?.[1];
  return advice && `${flag} is not supported here: ${advice}`;
}
