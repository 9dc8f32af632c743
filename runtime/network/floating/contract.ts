/** Result of a probe of the router. `none` means that the machine has no default route through a router on this LAN. */
export type RouterAnswer = "answered" | "silent" | "none";

/** A floating address on this machine's LAN, whether or not it is currently assigned to this machine. */
export interface FloatingAddress extends Disposable {
  /**
   * Finds the interface whose network contains the floating address. Returns the interface's MAC address, or
   * the reason why this machine cannot take the address now.
   */
  locate(): { mac: string } | { problem: string };
  /**
   * Returns whether an agent has assigned the address to this machine, and the assignment has not expired.
   */
  isAssigned(): Promise<boolean>;
  /**
   * Assigns the address to this machine, or renews it. The kernel removes the address after `lifetimeS`
   * seconds. Throws `failed`.
   */
  assign(lifetimeS: number): Promise<void>;
  /** Removes the floating address from this machine, if it is assigned here. Throws `failed`. */
  remove(): Promise<void>;
  /** Announces to the LAN that this machine has the floating address. The packet may be lost. */
  announce(): void;
  /**
   * Asks which machine has the floating address. The query goes to the MAC address `mac` if given, and
   * otherwise to all machines on the LAN. The packet may be lost.
   */
  ask(mac?: string): void;
  /**
   * Returns the MAC addresses of the other machines that have claimed the floating address since the last
   * call, in an answer or an announcement.
   */
  answers(): string[];
  /** Probes the LAN's router, and returns the result of the previous probe. Never throws. */
  probeRouter(): RouterAnswer;
}
