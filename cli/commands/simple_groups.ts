import type { CommandGroup } from "./program.ts";

/** The commands of cli/simple.ts. Their code is small, because they do little more than call the agent. */
export const SIMPLE_GROUPS: readonly CommandGroup[] = [
  {
    names: ["attach", "cp", "extend", "inspect", "port-forward", "stats"],
    load: async () => (await import("./workloads/running.ts")).addRunningWorkloadCommands,
  },
  { names: ["events"], load: async () => (await import("./monitoring/declare_events.ts")).addEvents },
  {
    names: ["node list", "node ls"],
    load: async () => (await import("./node/listing.ts")).addNodeListing,
  },
  {
    names: ["image list", "image ls"],
    load: async () => (await import("./images/listing.ts")).addImageListing,
  },
  {
    names: ["volume inspect", "volume list", "volume ls"],
    load: async () => (await import("./volumes/listing.ts")).addVolumeListing,
  },
  {
    names: ["volume create"],
    async load() {
      const { addVolumeListing } = await import("./volumes/listing.ts");
      const { addVolumeCreate } = await import("./volumes/declare_create.ts");
      return (program, io, finish) => addVolumeCreate(addVolumeListing(program, io, finish), io, finish);
    },
  },
  {
    names: ["audit", "certificates", "token"],
    load: async () => (await import("./access/mod.ts")).addAccessCommands,
  },
  { names: ["context"], load: async () => (await import("./contexts/mod.ts")).addContextCommands },
  {
    names: ["login", "logout", "secret"],
    load: async () => (await import("./secrets/mod.ts")).addSecretCommands,
  },
  { names: ["settings"], load: async () => (await import("./settings/mod.ts")).addSettingsCommands },
  { names: ["webhook"], load: async () => (await import("./webhook/mod.ts")).addWebhookCommands },
];
