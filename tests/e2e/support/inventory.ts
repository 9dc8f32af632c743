import { subnetsInUse } from "../../../agent/cluster/subnets/own_subnet.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { withoutPacketRates } from "../../support/host.ts";
import type { LiveAgent } from "./live_agent.ts";

const OVERLAYFS = "overlayfs";

/** Resources of a node by kind, which a failing command must not change. */
export type Inventory = Record<
  | "workloads"
  | "containers"
  | "shims"
  | "snapshots"
  | "leases"
  | "netns"
  | "links"
  | "addresses"
  | "rules"
  | "files",
  string[]
>;

/** Returns everything on an agent's node that spawns create and stops remove, except for networks of containers to come. */
export async function inventoryOf(agent: LiveAgent): Promise<Inventory> {
  return await until("no network is being prepared", async () => {
    const prepared = preparedNetworks(agent.dataDir);
    if (prepared === undefined) return undefined;
    const all = await everything(agent);
    if (prepared.join() !== preparedNetworks(agent.dataDir)?.join()) return undefined;
    const isOther = (item: string) => !prepared.some((name) => item === name || item.endsWith(`/${name}`));
    return Object.fromEntries(
      Object.entries(all).map(([kind, items]) => [kind, items.filter(isOther)]),
    ) as Inventory;
  });
}

async function everything(agent: LiveAgent): Promise<Inventory> {
  const { dataDir, stateDir, host } = agent;
  await using client = agent.containerd();
  const { containers } = await client.containers.list({});
  const { leases } = await client.leases.list({});
  const snapshots: string[] = [];
  for await (
    const { info } of client.snapshots.list({ snapshotter: OVERLAYFS }, { timeoutMs: DEADLINE_MS })
  ) {
    // A move keeps the old container's files on purpose.
    snapshots.push(...info.map(({ name }) => name).filter((name) => !name.startsWith("hypercore-kept-")));
  }
  const run = async (program: string, ...args: string[]) => (await host.run(program, ...args)).stdout;
  const links = await run("ip", "-br", "link");
  const rules = withoutPacketRates(await run("nft", "--stateless", "list", "ruleset"));
  const network = (await subnetsInUse({ dataDir })).subnet.replace(/\d+\/\d+$/, "");
  const ofGuests = new RegExp(`hc-v[0-9a-f]{10}|${RegExp.escape(network)}\\d+(?![\\d/])`, "g");
  return {
    workloads: (await agent.list()).map(({ id }) => String(id)),
    containers: containers.map(({ id }) => id).sort(),
    shims: agent.shimIds().sort(),
    snapshots: snapshots.sort(),
    leases: leases.map(({ id }) => id).sort(),
    netns: (await host.guestNetns()).sort(),
    links: [...links.matchAll(/^hc-v\w+/gm)].map(([name]) => name).sort(),
    addresses: fileNames(`${dataDir}/network/ipam`).filter((name) => /\/\d+\.\d+\.\d+\.\d+$/.test(name)),
    // Only rules of single guests, because the chains of the CNI plugins are permanent. So are the rules with the gateway, whose
    // number depends on the build.
    rules: [...rules.matchAll(ofGuests)].map(([rule]) => rule).filter((rule) => rule !== `${network}1`)
      .sort(),
    files: [
      ...withoutTimes(fileNames(`${dataDir}/logs`)),
      ...["containers", "network/records"].flatMap((name) => fileNames(`${dataDir}/${name}`)),
      ...fileNames(`${stateDir}/io`),
    ],
  };
}

/**
 * Returns the files, addresses and interfaces of the networks that an agent has prepared for its next containers; undefined while
 * one of them is being created or removed.
 */
function preparedNetworks(dataDir: string): string[] | undefined {
  const dir = `${dataDir}/network/records`;
  const names: string[] = [];
  for (const file of fileNames(dir).filter((name) => name.startsWith("/ready--"))) {
    try {
      const { complete, result } = JSON.parse(Deno.readTextFileSync(dir + file));
      if (!complete) return undefined;
      const { name: link } = result.interfaces.find(({ sandbox }: { sandbox?: string }) => !sandbox);
      names.push(file.slice(1), result.ips[0].address.split("/")[0], link);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound || error instanceof SyntaxError) return undefined;
      throw error;
    }
  }
  return names;
}

/**
 * Returns the paths of the files below a folder, relative to it, without the root file systems of containers.
 */
function fileNames(dir: string, prefix = ""): string[] {
  let entries: Deno.DirEntry[];
  try {
    entries = [...Deno.readDirSync(dir)];
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
  return entries.flatMap((entry) => {
    const path = `${prefix}/${entry.name}`;
    if (entry.name === "rootfs") return [];
    return entry.isDirectory ? fileNames(`${dir}/${entry.name}`, path) : [path];
  }).sort();
}

/** Removes the times of existing logs, because the agent writes them up to seconds after the first line. */
function withoutTimes(names: readonly string[]): string[] {
  return names.filter((name) => !name.endsWith(".times") || !names.includes(name.replace(/\.times$/, "")));
}
