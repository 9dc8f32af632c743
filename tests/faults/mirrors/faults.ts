import { MIRROR_PORTS } from "../../../runtime/mirror/requirements.ts";
import { BOOT_MS } from "../machines.ts";
import type { DaemonName, Scene } from "./scene.ts";

/** Begins a fault of a node, and returns the function that ends it. */
export type Fault = (scene: Scene, node: number) => Heal | Promise<Heal>;
type Heal = () => unknown;

/** The faults of one node, by their names. */
export const FAULTS = {
  async "power cut"({ machines }, node) {
    await machines.powerOff([node]);
    return () => machines.powerOn(node);
  },
  // Unlike after a power cut, the page cache and the mounts remain.
  async "killed processes"({ machines }, node) {
    const agent = machines.agent(node)!;
    await Promise.all([agent.killMachine(), agent.host.endStorageDaemons()]);
    return () => agent.run({ deadlineMs: BOOT_MS });
  },
  async "killed agent"({ machines }, node) {
    await machines.agent(node)!.end("SIGKILL");
    return () => machines.agent(node)!.run({ deadlineMs: BOOT_MS });
  },
  "stalled agent"({ machines }, node) {
    machines.agent(node)!.signal("SIGSTOP");
    return () => machines.agent(node)!.signal("SIGCONT");
  },
  "cut cable": cut((own, others) => [own, others]),
  "cut output": cut((own, others) => [own, others, { oneWay: true }]),
  "cut input": cut((own, others) => [others, own, { oneWay: true }]),
  // The mirrors get its writes, but it gets no answer. The agents still reach each other.
  async "lost answers"({ machines }, node) {
    const { host } = machines.agent(node)!, { first, last } = MIRROR_PORTS;
    await host.run(
      "nft",
      `table inet deaf { chain in { type filter hook input priority 0; tcp sport ${first}-${last} drop; }; }`,
    );
    return () => host.run("nft", "delete table inet deaf");
  },
  "killed front end": kill("front"),
  "killed back end": kill("back"),
  "killed export": kill("export"),
  async "full disk"(scene, node) {
    await scene.machines.disk(node).fill();
    // Only new blocks of a sparse file need space.
    const written = scene.write(node, { name: `new-${Date.now()}`, mebibytes: 4 });
    return () => Promise.all([scene.machines.disk(node).free(), written]);
  },
  async "hanging disk"({ machines }, node) {
    const agent = machines.agent(node)!;
    await machines.disk(node).freeze();
    return async () => {
      await machines.disk(node).thaw();
      // As systemd does with an agent that has given up.
      if (!await agent.isReady()) await agent.end("SIGKILL").then(() => agent.run({ deadlineMs: BOOT_MS }));
    };
  },
} satisfies Record<string, Fault>;

/** Name of a fault. */
export type FaultName = keyof typeof FAULTS;

function cut(sides: (own: number[], others: number[]) => [number[], number[], { oneWay: true }?]): Fault {
  return async ({ machines: { lan, indexes } }, node) => {
    await lan.cut(...sides([node], indexes.filter((other) => other !== node)));
    return () => lan.heal();
  };
}

function kill(daemon: DaemonName): Fault {
  return (scene, node) => {
    scene.signal(node, daemon, "SIGKILL");
    return () => {};
  };
}
