/**
 * The headings under which `--help` and the command reference list a command's options. They are looked up only
 * when help is printed, so they add nothing to the declaration of a command.
 */

import type { CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { wordsOf } from "../options/settings.ts";

/** Names of options, separated by spaces, by their heading. Both are in the order of `--help`, the common ones first. */
type Groups = Readonly<Record<string, string>>;

/** Heading of the options that select a Compose project. */
export const PROJECT_HEADING = "Project:";
/** Heading of the options that select an agent. */
export const CONNECTION_HEADING = "Connection:";
/** Heading of the options that are in no group. */
export const DEFAULT_HEADING = "Options:";

const PROJECT = "file project-name project-directory profile env-file";
const CONNECTION = "context api api-ca api-pin token grpc-bind-addr data-dir config";
const SCOPE_RULES =
  "cpus memory replicas disk contained no-contained private-range policy suspend no-suspend";

const AGENT: Groups = {
  "Common options:": "join advertise-addr node-name tag data-dir log-level log-format config help",
  "API:": "grpc-bind-addr http-bind-addr api-tls-cert api-tls-key token insecure",
  "Domains and certificates:":
    "cluster-base-url acme acme-email acme-eab acme-ca acme-dns-command hsts cluster-tls-cert cluster-tls-key",
  "Proxy and ingress:":
    "floating-address entry-command trusted-proxy access-log access-log-queries proxy-bind-addr proxy-workers",
  "Failover:": "respawn-on-node-failure no-respawn-on-node-failure respawn-quorum failback-after",
  "Connections between nodes:":
    "cluster-bind-addr tunnel profile encrypt identity-key require-signed allow-original-nodes",
  "Network of workloads:": "dns subnet subnet-pool virtual-network",
  "Registries:": "registry-mirror insecure-registry",
  "Limits:": "disk-reserve image-disk-limit log-max-bytes log-max-files vcpu-limit connection-share",
  "Access of workloads to this machine:": "allow-mount allow-device cdi-dir userns",
  "MicroVMs:": "vm-kernel vm-boot-timeout vm-emulation",
  "Policies, proofs and the beacon:":
    "cluster-policy policy-dir proof-interval beacon-endpoint beacon-price beacon-reputation",
  "Directories and containerd:": "data-mount state-dir containerd-socket containerd-ns cni-path",
  "Tasks that run instead of the agent:": "self-test stop-workloads release-folders guard-folders",
};

/** The groups of `spawn` and `run` after their common options. Each command has only some of these options. */
const WORKLOAD: Groups = {
  "Process:":
    "entrypoint user group-add workdir hostname env-file secret tty stdin init stop-signal stop-timeout",
  "Network:": "network domain public response-timeout idle-timeout dns dns-search add-host",
  "Storage:": "mount tmpfs backup",
  "Lifetime:": "ttl sleep-after pool schedule time-zone yes",
  "Health check:": "health-cmd health-http health-interval health-timeout health-retries " +
    "health-start-period health-start-interval health-on-failure no-healthcheck",
  "Placement:": "node constraint spread label policy",
  "Limits:":
    "memory-reservation disk disk-rate pids-limit open-files-limit connections-limit shm-size ulimit log-opt",
  "Image and runtime:": "runtime runtime-option provider hac image-ref image",
  "Privileges:":
    "read-only cap-add cap-drop security-opt sysctl device userns privileged pid ipc uts cgroupns",
};

const DEPLOYMENT: Groups = {
  "Common options:": "dry-run yes wait wait-timeout verbose help",
  "Images:": "pull build no-build quiet-build",
  "Services:": "no-deps scale force-recreate no-recreate remove-orphans",
  "Mirrors and backups:": "copies min-copies backup exclude-folder include-folder",
  "Migration from Docker:": "from-docker with no-from-docker",
  "Mounts and access:": "in-place no-in-place mount-data grant trust-tokens no-trust-tokens",
  "Scripts:": "json print-request",
};

/** The groups of the commands with many options. help_test.ts checks that they leave no option out. */
const GROUPS: Readonly<Record<string, Groups>> = {
  agent: AGENT,
  spawn: {
    "Common options:": "name publish ports env volume cpu mem restart help",
    ...WORKLOAD,
    "Scripts:": "dry-run request-id json",
  },
  run: {
    "Common options:": "rm detach stdin tty no-tty env volume name cpu mem detach-keys help",
    "For a service:": "no-deps build pull yes grant mount-data verbose",
    ...WORKLOAD,
  },
  up: DEPLOYMENT,
  deploy: DEPLOYMENT,
  install: {
    "Common options:": "join advertise-addr data-dir vm binary yes dry-run help",
    "Ingress:": "floating-address entry-command",
    "Directories:": "prefix unit-dir root",
  },
  "token create": {
    "Common options:": "role logs scope ttl allow-overlap json help",
    "Rights of a token with a scope:": "domain port image data",
    "Rules of the scope:": SCOPE_RULES,
  },
  "token update": {
    "Common options:": "scope json help",
    "Rights of a token with a scope:": "domain port image data no-data",
    "Rules of the scope:": SCOPE_RULES,
  },
};

/** Returns the words under which a command's help is filed. `agent spawn` has the help of `spawn`. */
export function helpKeyOf(command: CommandUnknownOpts): string {
  return wordsOf(command).replace(/^agent /, "");
}

/** Sorts `options` of `command` under their headings. An option goes into the first group that names it. */
export function groupOptions(command: CommandUnknownOpts, options: readonly Option[]): Map<string, Option[]> {
  const has = (name: string) => options.some((option) => option.name() === name);
  const groups: Groups = {
    ...GROUPS[helpKeyOf(command)],
    [DEFAULT_HEADING]: "",
    ...has("project-directory") && { [PROJECT_HEADING]: PROJECT },
    ...has("api") && has("grpc-bind-addr") && { [CONNECTION_HEADING]: CONNECTION },
  };
  const headings = Object.keys(groups);
  const placeIn = (heading: string, option: Option) => groups[heading].split(" ").indexOf(option.name());
  const members = Map.groupBy(
    options,
    (option) =>
      option.helpGroupHeading ?? headings.find((heading) => placeIn(heading, option) >= 0) ?? DEFAULT_HEADING,
  );
  return new Map(
    headings.filter((heading) => members.has(heading)).map((heading) => [
      heading,
      members.get(heading)!.sort((a, b) => placeIn(heading, a) - placeIn(heading, b)),
    ]),
  );
}
