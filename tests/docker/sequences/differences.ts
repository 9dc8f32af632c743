import type { Effects } from "./observed_project.ts";

/** A step whose effects differ. */
export interface Comparison {
  command: string;
  docker: Effects;
  hypercore: Effects;
  /** What each tool has printed. */
  output: { docker: string; hypercore: string };
}

/** A deliberate difference between a command of Docker Compose and that of Hypercore. */
export interface AllowedDifference {
  /** The first cell of its row in docs/reference/compose.md. */
  text: string;
  /** Reports whether it explains a key of {@linkcode Effects}. Absent if no step of the sequences may show it. */
  explains?(key: string, comparison: Comparison): boolean;
  /** Whether the two projects are in different states afterwards. */
  diverges?: true;
}

export const ALLOWED_DIFFERENCES: readonly AllowedDifference[] = [{
  text: "`up` never attaches, even without `-d`",
}, {
  text:
    "`up`, `start` and `restart` wait until the services are ready, and fail if a required service, or one that you named, fails",
  explains: (key, { command, hypercore, output }) =>
    key === "success" && hypercore.success === "false" && /restart$|report$/.test(command) &&
    output.hypercore.includes('"report": it stopped with exit code 1'),
  diverges: true,
}, {
  text:
    "For a service without data that receives traffic or has several replicas, `up` starts the new replicas before it stops the old ones. `restart` restarts one replica at a time.",
}, {
  text:
    "`up` does not recreate a service if only its dependencies have changed. It does recreate a service whose small read-only files have changed.",
  explains: (key, { docker, hypercore, output }) =>
    key === "web starts" && docker[key]?.includes("new") &&
    /^(= web +keep|~ web +(scale|update +depends_on))/m.test(output.hypercore) &&
    docker["web data"] === hypercore["web data"],
}, {
  text:
    "`up` rejects a new service that would write to the data of a running orphan, even if the data's directory was renamed",
  explains: (_key, { docker, output }) =>
    output.hypercore.includes("would write to the volume") &&
    Object.keys(docker).filter((key) => /^worker\d* runs$/.test(key)).length > 1,
  diverges: true,
}, {
  text: "A service that has exited runs again in a new container",
  explains: (key, { docker, hypercore }) =>
    /^(migrate|report) starts$/.test(key) && docker[key] === "again" && hypercore[key] === "new",
}, {
  text: "`start` fails if the service has no container, but not if a dependency has none",
  explains: (_key, { command, output }) =>
    command.startsWith("start") &&
    /is missing dependency|has no container/.test(output.docker + output.hypercore),
  diverges: true,
}, {
  text: "`run` starts missing dependencies, but does not update dependencies or run them again",
}, {
  text: "A missing image of a service with `build` is built, without first trying to pull its `image`",
}, {
  text:
    "`volumes_from` is rejected if the other service's image declares a volume that the Compose file does not list",
}];
