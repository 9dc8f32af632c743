/** Result of a probe of the router. `none` means that the machine has no default route through a router on this LAN. */
export type RouterAnswer = "answered" | "silent" | "none";

/** A floating address on this machine's LAN, whether or not the machine has it now. */
export interface FloatingAddress extends Disposable {
  /** Looks for the interface whose network has the address. Returns its MAC address, or why the machine cannot hold the address now. */
  locate(): { mac: string } | { problem: string };
  /** Reports whether an agent has given the address to this machine, and it has not expired. */
  isAssigned(): Promise<boolean>;
  /** Adds or renews the address. The kernel removes it after `lifetimeS` seconds. Throws `failed`. */
  assign(lifetimeS: number): Promise<void>;
  /** Removes the address if the machine has it. Throws `failed`. */
  remove(): Promise<void>;
  /** Tells the LAN that this machine has the address. The packet may be lost. */
  announce(): void;
  /** Asks who has the address: the machine with the MAC address `mac`, or all. The packet may be lost. */
  ask(mac?: string): void;
  /** Returns the MAC addresses of the other machines that have answered or announced the address since the last call. */
  answers(): string[];
  /** Probes the LAN's router, and returns the result of the probe before. Never throws. */
  probeRouter(): RouterAnswer;
}
