import type { Log } from "../../runtime/lib/log.ts";
import { HandshakeIdentity } from "./handshake_identity.ts";
import type { NodeIdentity } from "./identity.ts";
import type { PinnedPeers } from "./identity_pins.ts";
import { loadPins, savePins } from "./identity_pins_file.ts";
import { PinningVerifier } from "./signatures.ts";

/** Public keys of other nodes, pinned on first contact (trust on first use) and persisted in the data directory. */
export class PinnedIdentities implements AsyncDisposable {
  readonly verifier: PinningVerifier;
  readonly #dataDir: string;
  readonly #pins: PinnedPeers;
  readonly #log: Log;
  #isUnsaved = false;
  #saving: Promise<void> | undefined;

  private constructor(
    dataDir: string,
    own: { pins: PinnedPeers; requireSigned: (nodeId: string) => boolean; log: Log },
  ) {
    this.#dataDir = dataDir;
    this.#pins = own.pins;
    this.#log = own.log;
    this.verifier = new PinningVerifier({
      pins: own.pins,
      requireSigned: own.requireSigned,
      nowMs: Date.now,
      onPinned: () => this.#save(),
    });
  }

  /** Loads the pinned keys from the data directory. */
  static async open(
    dataDir: string,
    options: { requireSigned: (nodeId: string) => boolean; log: Log },
  ): Promise<PinnedIdentities> {
    return new PinnedIdentities(dataDir, { ...options, pins: await loadPins(dataDir, options) });
  }

  /** Creates the {@linkcode HandshakeIdentity}, which authenticates this node and its peers in handshakes. */
  handshakeIdentity(identity: NodeIdentity): HandshakeIdentity {
    return new HandshakeIdentity({
      identity,
      pins: this.#pins,
      nowMs: Date.now,
      onPinned: () => this.#save(),
    });
  }

  /** Returns the pinned key of a peer; undefined if none is pinned. */
  publicKeyOf(nodeId: string): Uint8Array | undefined {
    return this.#pins.get(nodeId)?.publicKey;
  }

  /** Ids of all peers whose key is pinned. */
  get nodeIds(): string[] {
    return this.#pins.dump().map(({ node_id }) => String(node_id));
  }

  /** Waits until pending changes of the pinned keys are saved. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#saving;
  }

  #save(): void {
    this.#isUnsaved = true;
    this.#saving ??= this.#saveAll();
  }

  async #saveAll(): Promise<void> {
    while (this.#isUnsaved) {
      this.#isUnsaved = false;
      try {
        await savePins(this.#dataDir, this.#pins);
      } catch (error) {
        this.#log.error("cannot store the keys of peers", { error: String(error) });
      }
    }
    this.#saving = undefined;
  }
}
