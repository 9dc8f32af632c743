import { invalid, textOf } from "../value.ts";
import type { KeyReaders } from "./service_draft.ts";

/** Ignored keys, each with a note for the user. Services work without them. */
const WITHOUT_EFFECT: Readonly<Record<string, string>> = {
  annotations: "they have no effect",
  attach: "it has no effect; `hypercore logs -f` follows the output",
  blkio_config: "it has no effect",
  cgroup: "a service always has its own cgroup",
  cgroup_parent: "it has no effect",
  cpu_count: "it has no effect; cpus limits the CPU time",
  cpu_percent: "it has no effect; cpus limits the CPU time",
  cpu_period: "it has no effect; cpus limits the CPU time",
  cpu_quota: "it has no effect; cpus limits the CPU time",
  cpu_rt_period: "it has no effect",
  cpu_rt_runtime: "it has no effect",
  cpu_shares: "it has no effect; cpus limits the CPU time",
  cpuset: "it has no effect; cpus limits the CPU time",
  develop: "it has no effect",
  device_cgroup_rules: "they have no effect; devices gives access to devices",
  dns_opt: "they have no effect",
  dns_search: "it has no effect",
  domainname: "it has no effect",
  external_links: "they have no effect; services reach others by name in a common network",
  group_add: "it has no effect; user sets the group",
  label_file: "it has no effect; labels sets labels",
  mac_address: "it has no effect",
  mem_swappiness: "services do not swap",
  memswap_limit: "services do not swap",
  oom_kill_disable: "it has no effect",
  oom_score_adj: "it has no effect; mem_reservation keeps memory for a service",
  pull_refresh_after: "it has no effect",
  storage_opt: "it has no effect",
};

/** Rejected keys, each with the reason. If they were ignored, the service would not work as its author expects. */
const REFUSED: Readonly<Record<string, string>> = {
  credential_spec: "only services for Linux are supported",
  isolation: "only services for Linux are supported",
  models: "language models are not supported",
  pid: "a service cannot see the processes of its node or of other services",
  post_start: "commands after the start are not supported",
  pre_start: "commands before the start are not supported",
  pre_stop: "commands before the stop are not supported",
  provider: "only services with an image are supported",
  use_api_socket: "a service cannot control its node",
  uts: "a service always has its own host name",
  volumes_from: "name the volumes of the other service in volumes",
};

/** Readers for unsupported keys of Compose: they ignore the key with a note, or reject it. */
export const OTHER_KEYS: KeyReaders = {
  ...Object.fromEntries(
    Object.entries(WITHOUT_EFFECT).map((
      [key, text],
    ): [string, KeyReaders[string]] => [key, (value, { project }) => project.notes.add(value, text)]),
  ),
  ...Object.fromEntries(
    Object.entries(REFUSED).map(([key, reason]): [string, KeyReaders[string]] => [key, (value) => {
      throw invalid(value, reason);
    }]),
  ),
  ipc(value) {
    if (["private", "shareable", "none"].includes(textOf(value))) return;
    throw invalid(value, "a service cannot share memory with its node or with other services");
  },
};
