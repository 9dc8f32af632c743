import { RELAY_KEY_LENGTH, type RelayKeys } from "../../../runtime/contract/relay.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { Helpers } from "../../../runtime/sandbox/helpers.ts";
import { DEFAULT_LIMITS, type SleepingWorkloads } from "../../proxy/mod.ts";
import type { Sandbox, Sandboxes } from "../pools/sandboxes.ts";

export interface RelaysOptions {
  sleeping: SleepingWorkloads;
  helpers: Pick<Helpers, "of">;
  sandboxes: Pick<Sandboxes, "find" | "resume">;
  log: Log;
}

/** A sandbox with previews. */
export interface Previewed {
  sandbox: Sandbox;
  address: string;
  isPaused: boolean;
}

interface Relay {
  keys: RelayKeys;
  /** The address for which the proxy holds the requests. */
  heldAt?: string;
}

/**
 * Opens the relay of a sandbox at its first preview, so that a claim does not pay for it. Until then, and again after a
 * pause, the proxy holds the sandbox's requests like those of a sleeping workload.
 */
export class Relays {
  readonly #options: RelaysOptions;
  /** By workload id. */
  readonly #relays = new Map<string, Relay>();

  constructor(options: RelaysOptions) {
    this.#options = options;
  }

  /** Prepares the relays of these sandboxes, before they get routes. Calls must not overlap. A sandbox can have the address of one that has ended. */
  async follow(all: readonly Previewed[]): Promise<void> {
    const addresses = new Set<string | undefined>(all.map(({ address }) => address));
    await this.#forgetOthers(all, (address) => addresses.has(address));
    await Promise.all(all.map((each) => this.#hold(each)));
  }

  /** Forgets all other sandboxes. Their routes must be gone, or the proxy would wait for them to wake. */
  retain(all: readonly Previewed[]): Promise<void> {
    return this.#forgetOthers(all, () => true);
  }

  async #forgetOthers(all: readonly Previewed[], isDue: (address?: string) => boolean): Promise<void> {
    const ids = new Set(all.map(({ sandbox }) => sandbox.id));
    for (const [id, relay] of this.#relays) {
      if (ids.has(id) || !isDue(relay.heldAt)) continue;
      this.#relays.delete(id);
      if (relay.heldAt) {
        await this.#options.sleeping.refuse(relay.heldAt, "the sandbox has ended", "no-sandbox");
      }
      await this.#release(relay);
    }
  }

  keysOf(id: string): RelayKeys | undefined {
    return this.#relays.get(id)?.keys;
  }

  async #hold({ sandbox, address, isPaused }: Previewed): Promise<void> {
    const isNew = !this.#relays.has(sandbox.id);
    const relay = this.#relays.getOrInsertComputed(sandbox.id, () => ({
      keys: { greeting: newKey(), answer: newKey() },
    }));
    if (relay.heldAt === undefined ? !isNew && !isPaused : relay.heldAt === address) return;
    const { sleeping } = this.#options;
    const before = relay.heldAt;
    relay.heldAt = address;
    if (before !== undefined) await sleeping.release(before, address);
    await sleeping.hold(address, () => void this.#open(sandbox, relay));
  }

  /** Never rejects. */
  async #open(sandbox: Sandbox, relay: Relay): Promise<void> {
    const { sleeping, helpers, sandboxes, log } = this.#options;
    const warn = onFailure(log).warn("cannot open the previews of a sandbox", { id: sandbox.id });
    using scope = new AbortScope([], { timeoutMs: DEFAULT_LIMITS.wakeTimeoutMs });
    // The requests for a sandbox that has ended wait until `retain` refuses them.
    const hasEnded = () => sandboxes.find(sandbox.id) === undefined;
    if (hasEnded()) return;
    try {
      if (sandbox.claim.e2b?.autoResume) await sandboxes.resume(sandbox.id);
      if (!sandbox.workload.address) throw new Error("it has no network");
      await helpers.of(sandbox.id).openRelay(relay.keys, scope.signal);
      await this.#release(relay, sandbox.workload.address);
    } catch (error) {
      if (hasEnded()) return;
      warn(error);
      if (relay.heldAt) await sleeping.refuse(relay.heldAt, "the sandbox does not respond").catch(warn);
    }
  }

  async #release(relay: Relay, to?: string): Promise<void> {
    const { heldAt } = relay;
    relay.heldAt = undefined;
    if (heldAt !== undefined) await this.#options.sleeping.release(heldAt, to);
  }
}

function newKey(): string {
  return crypto.getRandomValues(new Uint8Array(RELAY_KEY_LENGTH / 2)).toHex();
}
