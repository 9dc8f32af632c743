import { Disk } from "./disk.ts";
import { between } from "./random.ts";
import { Process, scheduler } from "./scheduler.ts";
import type { TcpEnd } from "./tcp.ts";

/** Shortest and longest time that a packet travels, milliseconds. */
const DELAY_MS = [0.1, 2] as const;

/** Largest IP packet of each interface, and the size of the headers in one; bytes. */
export const [MTU, HEADER_BYTES] = [1_500, 40];

/** What the kernel shows of a machine with 8 GiB. */
const PROC_FILES = {
  "stat": "cpu  0 0 0 0 0 0 0 0\n",
  "self/mountinfo": "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n",
};

/** A machine as its kernel sees it: a disk, a link to the network, ports and processes. It begins without power. */
export class Host {
  readonly address: string;
  readonly disk = new Disk();
  /** Share of the packets from and to this machine that are lost, from 0 to 1. */
  loss = 0;
  /** Size above which its link drops IP packets without a notice, bytes. */
  maxFrameBytes = MTU;
  /** Machines with which it can exchange no packets. */
  readonly severed = new Set<Host>();
  /** Machines whose packets it does not receive, although they get its own. */
  readonly unheard = new Set<Host>();
  /** By how much its system clock is ahead, in whole milliseconds. */
  clockOffsetMs = 0;
  /** Listeners by port. */
  readonly tcp = new Map<number, (end: TcpEnd) => void>();
  readonly udp = new Map<number, (packet: Uint8Array, from: Deno.NetAddr) => void>();
  /** A new one after each boot; absent without power. */
  kernel: Process | undefined;
  readonly #network: Host[];
  #lastPort = 32_767;

  /** Joins `network`. */
  constructor(readonly name: string, network: Host[]) {
    this.#network = network;
    this.address = `192.0.2.${network.push(this)}`;
    this.disk.mkdir("/proc/self", { recursive: true });
    for (const [path, text] of Object.entries(PROC_FILES)) this.disk.put(`/proc/${path}`, text);
  }

  boot(): Process {
    return this.kernel ??= new Process(this);
  }

  /** Ends all processes. No other machine is told. */
  powerOff(): void {
    const { kernel } = this;
    this.kernel = undefined;
    kernel?.kill();
    this.disk.losePower();
  }

  spawn(): Process {
    const spawned = new Process(this);
    this.kernel!.resources.add(() => spawned.kill());
    return spawned;
  }

  freePort(): number {
    return ++this.#lastPort;
  }

  /** Returns the machine with this name or IP address. */
  resolve(host: string): Host | undefined {
    return this.#network.find(({ name, address }) => host === name || host === address);
  }

  /** Decides whether one packet with this much data gets through to another machine. */
  reaches(to: Host, dataBytes = 0): boolean {
    const frameBytes = Math.min(MTU, HEADER_BYTES + dataBytes);
    if (to !== this && frameBytes > Math.min(this.maxFrameBytes, to.maxFrameBytes)) return false;
    if (!this.kernel || !to.kernel || this.severed.has(to) || to.severed.has(this)) return false;
    if (to.unheard.has(this)) return false;
    return to === this || Math.random() < (1 - this.loss) * (1 - to.loss);
  }

  /** Sends a packet, which can overtake others. Returns false if it is lost. */
  send(to: Host | undefined, arrive: (to: Host) => void, dataBytes = 0): boolean {
    if (to === undefined || !this.reaches(to, dataBytes)) return false;
    scheduler.after(between(...DELAY_MS), () => arrive(to));
    return true;
  }
}
