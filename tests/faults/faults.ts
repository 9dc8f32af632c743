import { setTimeout } from "node:timers/promises";
import { MIRROR_PORTS } from "../../runtime/mirror/requirements.ts";
import { commandLine } from "../e2e/support/processes.ts";
import type { TestDisk } from "../support/disk.ts";
import { TestLan } from "../support/lan.ts";
import { WeakMachine } from "../support/weak_machine.ts";
import type { Harm } from "./availability.ts";
import type { Machines } from "./machines.ts";
import { type DaemonName, daemonsOf, signalAll } from "./mirrors/copies.ts";

/** Ends a fault. */
export type Heal = () => unknown;

/** Something that can happen to a node. */
export interface Fault {
  harm: Harm;
  begin(machines: Machines, node: number): Heal | Promise<Heal>;
}

/** Interval at which a full disk is filled again, because the agent makes room for itself; milliseconds. */
const REFILL_MS = 2_000;
/** Times for which a crash-looping agent lives, in turns, milliseconds. It dies before, around and after it gets ready. */
const LIFETIMES_MS = [500, 4_000, 1_500, 7_000];
/** `RestartSec` of the agent's service, milliseconds. */
const RESTART_MS = 1_000;
/** CPU quota of a weak machine's agent, containerd and storage daemons. */
const WEAK_CORES = 0.3;
/** Size of the largest IP packet that a link with small frames passes, bytes. */
const SMALL_PACKET_BYTES = 1_000;
const LOSS = "numgen random mod 100 < 30 drop";

/** The faults of one node, by their names. */
export const FAULTS = {
  "power cut": fault("machine", async (machines, node) => {
    await machines.powerOff([node]);
    return () => machines.powerOn(node);
  }),
  "shutdown": fault("machine", async (machines, node) => {
    await machines.shutDown(node);
    return () => machines.powerOn(node);
  }),
  // Unlike after a power cut, the page cache and the mounts remain.
  "killed processes": fault("machine", async (machines, node) => {
    const agent = machines.agent(node)!;
    await Promise.all([agent.killMachine(), agent.host.endStorageDaemons()]);
    return () => machines.startAgent(node);
  }),
  "killed agent": endedAgent("SIGKILL"),
  "stopped agent": endedAgent("SIGTERM"),
  "stalled agent": fault("agent", (machines, node) => {
    machines.agent(node)!.signal("SIGSTOP");
    return () => machines.agent(node)!.signal("SIGCONT");
  }),
  "crash-looping agent": fault("agent", async (machines, node) => {
    const agent = machines.agent(node)!;
    await agent.end("SIGKILL");
    const stop = repeat(machines, async (turn) => {
      // The start fails if the agent is killed before it is ready.
      await Promise.allSettled([
        machines.startAgent(node),
        setTimeout(LIFETIMES_MS[turn % LIFETIMES_MS.length]).then(() => agent.end("SIGKILL")),
      ]);
      await setTimeout(RESTART_MS);
    });
    return () => stop().then(() => machines.startAgent(node));
  }),
  "weak machine": fault("slow", async (machines, node) => {
    const args = ["netns", "pids", machines.agent(node)!.host.name];
    const { stdout } = await new Deno.Command("ip", { args }).output();
    const machine = machines.own(WeakMachine.create());
    machine.adopt(new TextDecoder().decode(stdout).match(/\d+/g)!.map(Number));
    machine.limit(WEAK_CORES);
    return () => machine[Symbol.asyncDispose]();
  }),
  "50 Mbit/s": fault("slow", async (machines, node) => {
    const { host } = machines.agent(node)!;
    await host.run("tc", ..."qdisc add dev lan0 root tbf rate 50mbit burst 256k latency 20ms".split(" "));
    return () => host.run("tc", ..."qdisc delete dev lan0 root".split(" "));
  }),
  "delay and 1 % loss": fault("slow", async ({ lan }, node) => {
    await lan.slow(node, { delayMs: 10, jitterMs: 5, lossPercent: 1 });
    return () => lan.restoreSpeed(node);
  }),
  "30 % loss": filter(
    `chain in { type filter hook prerouting priority -300; iifname lan0 ${LOSS}; };
     chain out { type filter hook postrouting priority 300; oifname lan0 ${LOSS}; };`,
  ),
  "cut cable": cut((own, others) => [own, others]),
  "cut output": cut((own, others) => [own, others, { oneWay: true }]),
  "cut input": cut((own, others) => [others, own, { oneWay: true }]),
  // The mirrors get its writes, but it gets no answer. The agents still reach each other.
  "lost answers": filter(
    `chain in { type filter hook input priority 0; tcp sport ${MIRROR_PORTS.first}-${MIRROR_PORTS.last} drop; };`,
  ),
  // The receivers drop the frames, before they join fragments, so that no sender gets an error.
  "small frames": fault("machine", async ({ lan }, node) => {
    const rules = ["saddr", "daddr"].map((end) =>
      `iifname lan0 ip ${end} ${TestLan.address(node)} meta length > ${SMALL_PACKET_BYTES} drop;`
    ).join(" ");
    const onAll = (script: string) => Promise.all(lan.hosts.map((host) => host.run("nft", script)));
    await onAll(`table ip frames { chain in { type filter hook prerouting priority -450; ${rules} }; }`);
    return () => onAll("delete table ip frames");
  }),
  "hung containerd": fault("machine", (machines, node) => {
    const { containerdPid, dataDir } = machines.agent(node)!;
    signalAll([containerdPid], "SIGSTOP");
    // The agent may have replaced it.
    return () => commandLine(containerdPid).join().includes(dataDir) && signalAll([containerdPid], "SIGCONT");
  }),
  "killed front end": killed("front"),
  "killed back end": killed("back"),
  "killed export": killed("export"),
  "full disk": fault("machine", async (machines, node) => {
    const disk = machines.disk(node);
    await disk.fill();
    const stop = repeat(machines, () => disk.fill().then(() => setTimeout(REFILL_MS)));
    return () => stop().then(() => disk.free());
  }),
  "hanging disk": fault("machine", async (machines, node) => {
    await machines.disk(node).freeze();
    return async () => {
      await machines.disk(node).thaw();
      await machines.revive(node);
    };
  }),
  "read-only disk": failedDisk((disk) => disk.turnReadOnly()),
  "disk with only errors": failedDisk((disk) => disk.cutPower()),
} satisfies Record<string, Fault>;

/** Name of a fault. */
export type FaultName = keyof typeof FAULTS;

function fault(harm: Harm, begin: Fault["begin"]): Fault {
  return { harm, begin };
}

function endedAgent(signal: Deno.Signal): Fault {
  return fault("agent", async (machines, node) => {
    await machines.endAgent(node, signal);
    return () => machines.startAgent(node);
  });
}

/** Returns a fault of a file system, which only a reboot ends. */
function failedDisk(fail: (disk: TestDisk) => void | Promise<void>): Fault {
  return fault("machine", async (machines, node) => {
    await fail(machines.disk(node));
    return () => machines.powerOff([node]).then(() => machines.powerOn(node));
  });
}

function cut(sides: (own: number[], others: number[]) => [number[], number[], { oneWay: true }?]): Fault {
  return fault("machine", async ({ lan, indexes }, node) => {
    await lan.cut(...sides([node], indexes.filter((other) => other !== node)));
    return () => lan.heal();
  });
}

/** Returns a fault that consists of chains of nftables. A power cut ends it too. */
function filter(chains: string): Fault {
  return fault("machine", async (machines, node) => {
    const agent = machines.agent(node)!;
    await agent.host.run("nft", `table inet fault { ${chains} }`);
    return () => machines.agent(node) === agent && agent.host.run("nft", "delete table inet fault");
  });
}

function killed(daemon: DaemonName): Fault {
  return fault("machine", (machines, node) => {
    signalAll(daemonsOf(machines, { node, daemon }), "SIGKILL");
    return () => {};
  });
}

/** Repeats a step until the machines are disposed of, or the result is called. That waits for the step, and throws if one has failed. */
function repeat(machines: Machines, step: (turn: number) => Promise<unknown>): () => Promise<void> {
  let isOver = false;
  const loop = async () => {
    for (let turn = 0; !isOver && !machines.isClosed; turn++) await step(turn);
  };
  const ended = Promise.allSettled([loop()]);
  return async () => {
    isOver = true;
    const [result] = await ended;
    if (result.status === "rejected") throw result.reason;
  };
}
