import { canonicalBytes, isObject, parseCanonical } from "../../../runtime/lib/json.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import type { IdentityProver } from "../../cluster/peer/handshake/transcript.ts";
import {
  fromBase64,
  type IdentityClaim,
  type NodeIdentity,
  parseRotations,
  PUBLIC_KEY_BYTES,
  SIGNATURE_BYTES,
  verify,
} from "./identity.ts";
import { MAX_PINNED_PEERS, PinnedPeers } from "./identity_pins.ts";
import { PinningVerifier } from "./signatures.ts";

/** Public keys of other nodes, pinned on first contact (trust on first use) and persisted in the data directory. */
export class PinnedIdentities implements AsyncDisposable {
  readonly verifier: PinningVerifier;
  readonly #dataDir: string;
  readonly #pins: PinnedPeers;
  readonly #log: Log;
  readonly #saves = new SharedRuns(() =>
    savePins(this.#dataDir, this.#pins).catch((error) =>
      this.#log.error("cannot store the keys of peers", { error: String(error) })
    )
  );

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
      onPinned: () => void this.#saves.run(),
    });
  }

  /** Loads the pinned public keys of other nodes from the data directory. */
  static async open(
    dataDir: string,
    options: { requireSigned: (nodeId: string) => boolean; log: Log },
  ): Promise<PinnedIdentities> {
    const { requireSigned, log } = options;
    return new PinnedIdentities(dataDir, { requireSigned, log, pins: await loadPins(dataDir, { log }) });
  }

  /** Creates the {@linkcode HandshakeIdentity}, which authenticates this node and its peers in handshakes. */
  handshakeIdentity(identity: NodeIdentity): HandshakeIdentity {
    return new HandshakeIdentity({
      identity,
      pins: this.#pins,
      nowMs: Date.now,
      onPinned: () => void this.#saves.run(),
    });
  }

  /** Returns the pinned key of a peer; undefined if none is pinned. */
  publicKeyOf(nodeId: string): Uint8Array | undefined {
    return this.#pins.get(nodeId)?.publicKey;
  }

  /** Waits until pending changes of the pinned keys are saved. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#saves.settled();
  }
}

/** Name of the file with the pinned keys of peers, in the data directory. */
export const PINS_FILE = "peers.json";
/** Maximum size of the file with the pinned keys, bytes. */
export const MAX_PINS_BYTES = MAX_PINNED_PEERS * 256;

/**
 * Loads the pinned keys of peers. If the file is invalid, renames it, logs a warning and returns no keys, so that the agent can
 * start and pin all peers again. Throws an Error if the file cannot be accessed.
 */
export async function loadPins(dataDir: string, options: { log: Log }): Promise<PinnedPeers> {
  const file = pinsFile(dataDir, (reason) => {
    const path = `${file.path}.damaged`;
    Deno.renameSync(file.path, path);
    options.log.warn("the pinned keys of peers are damaged and were set aside; all are pinned again", {
      path,
      error: reason,
    });
  });
  const pins = new PinnedPeers();
  const { unreadable } = pins.load(await file.read() ?? []);
  if (unreadable > 0) {
    options.log.warn("some pinned keys of peers cannot be read", { path: file.path, unreadable });
  }
  return pins;
}

/** Writes the pinned keys of peers to the file atomically. Throws an Error with the file's path on failure. */
export function savePins(dataDir: string, pins: PinnedPeers): Promise<void> {
  return pinsFile(dataDir, "throw").write(pins.dump());
}

function pinsFile(dataDir: string, onDamage: "throw" | ((reason: string) => undefined)): JsonFile<unknown[]> {
  return new JsonFile(`${dataDir}/${PINS_FILE}`, {
    title: "the pinned keys",
    onDamage,
    maxBytes: MAX_PINS_BYTES,
    decode(entries) {
      if (!Array.isArray(entries)) throw new Error("it does not contain a list");
      return entries;
    },
  });
}

export interface HandshakeIdentityOptions {
  identity: NodeIdentity;
  pins: PinnedPeers;
  nowMs: () => number;
  /** Called after each change of the pinned keys, to save them. */
  onPinned: () => void;
}

/**
 * Authenticates this node to its peers in handshakes, and authenticates the peers by their pinned keys (see
 * {@linkcode PinnedPeers}). A proof of identity is canonical JSON: the node's public key, its key rotations, and a signature in the
 * context `hypercore/handshake/2`.
 */
export class HandshakeIdentity implements IdentityProver {
  readonly #options: HandshakeIdentityOptions;

  constructor(options: HandshakeIdentityOptions) {
    this.#options = options;
  }

  prove(bytes: Uint8Array): Uint8Array {
    const { identity } = this.#options;
    return canonicalBytes({
      public_key: identity.publicKey.toBase64(),
      rotations: identity.rotations.map((record) => ({ ...record })),
      signature: identity.sign("hypercore/handshake/2", bytes).toBase64(),
    });
  }

  verify(nodeId: string, signed: { bytes: Uint8Array; proof: Uint8Array }): boolean {
    const { pins, nowMs, onPinned } = this.#options;
    const claim = claimOf(nodeId, signed);
    const verdict = claim && pins.accept(claim, nowMs());
    if (verdict?.accepted && verdict.change !== "none") onPinned();
    return verdict?.accepted === true;
  }

  check(nodeId: string, signed: { bytes: Uint8Array; proof: Uint8Array }): boolean {
    const claim = claimOf(nodeId, signed);
    return claim !== undefined && this.#options.pins.check(claim).accepted;
  }
}

/**
 * Verifies a peer's signature from the handshake, and returns the identity that the peer claims. Returns
 * undefined if `proof` is malformed or its signature is invalid.
 */
function claimOf(
  nodeId: string,
  { bytes, proof }: { bytes: Uint8Array; proof: Uint8Array },
): IdentityClaim | undefined {
  const read = parseCanonical(new TextDecoder().decode(proof));
  if ("reason" in read || !isObject(read.value)) return undefined;
  const { public_key, rotations, signature } = read.value;
  const publicKey = fromBase64(public_key, PUBLIC_KEY_BYTES);
  const signed = fromBase64(signature, SIGNATURE_BYTES);
  const parsed = parseRotations(rotations);
  if (publicKey === undefined || signed === undefined || "reason" in parsed) return undefined;
  if (!verify(publicKey, "hypercore/handshake/2", bytes, signed)) return undefined;
  return { nodeId, publicKey, rotations: parsed.rotations };
}
