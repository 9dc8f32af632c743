import type { CommandGroup } from "./program.ts";
import { SIMPLE_GROUPS } from "./simple_groups.ts";
import { EVERYDAY_GROUPS } from "./workloads/everyday.ts";

/** The commands that start without the whole command tree (mod.ts). Any other command line declares all commands. */
export const COMMAND_GROUPS: readonly CommandGroup[] = [
  ...EVERYDAY_GROUPS,
  ...SIMPLE_GROUPS,
  { names: ["run"], load: async () => (await import("./workloads/mod.ts")).addRun },
  { names: ["spawn"], load: async () => (await import("./workloads/mod.ts")).addWorkloadCommands },
  { names: ["up"], load: async () => (await import("./apps/mod.ts")).addUp },
  {
    names: ["apps", "build", "checkout", "config", "deploy", "ls", "pull", "rollback", "scale", "update"],
    load: async () => (await import("./apps/mod.ts")).addAppCommands,
  },
  { names: ["stop"], load: async () => (await import("./apps/lifecycle/mod.ts")).addStopCommand },
  {
    names: ["down", "kill", "remove", "restart", "rm", "start"],
    load: async () => (await import("./apps/lifecycle/mod.ts")).addLifecycleCommands,
  },
  { names: ["backup"], load: async () => (await import("./backup/mod.ts")).addBackupCommands },
  {
    names: ["check", "dashboard"],
    load: async () => (await import("./monitoring/mod.ts")).addMonitoringCommands,
  },
  { names: ["gossip", "move"], load: async () => (await import("./node/mod.ts")).addClusterCommands },
  { names: ["image"], load: async () => (await import("./images/mod.ts")).addImageCommands },
  { names: ["policy"], load: async () => (await import("./policy/mod.ts")).addPolicyCommands },
  {
    names: ["beacon", "proof", "usage"],
    load: async () => (await import("./trust/mod.ts")).addTrustCommands,
  },
  { names: ["volume"], load: async () => (await import("./volumes/mod.ts")).addVolumeCommands },
];
