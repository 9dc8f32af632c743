import {
  type ChannelBinding,
  type IdentityProver,
  inRole,
  isSame,
  proveKey,
  type Role,
  transcriptHash,
} from "./transcript.ts";
import {
  decodeMessage,
  encodeMessage,
  type Evidence,
  HANDSHAKE_VERSION,
  type HandshakeRefusal,
  type Introduction,
  type Message,
} from "./messages.ts";

/** Inputs for proving and verifying membership. */
export interface ProofOptions {
  /** This node's id. */
  nodeId: string;
  /** Keys that prove membership (see `PeerKeys`), the primary first; empty in a cluster without a gossip key. */
  keys: readonly Uint8Array[];
  identity: IdentityProver;
  /** Random bytes for this handshake. */
  nonce: Uint8Array;
  binding: ChannelBinding;
}

/** Next step of a handshake: wait for a message, or end the handshake. If `send` is present, that message is sent first. */
export type Step =
  | { kind: "read"; send?: Uint8Array }
  /**
   * The handshake succeeded. `key` is the key with which the peer proved its membership; undefined in a cluster without a gossip
   * key.
   */
  | { kind: "done"; send?: Uint8Array; peerId: string; key: Uint8Array | undefined }
  /** The handshake failed, and the connection must be closed. `by` is the side that refused it. */
  | { kind: "failed"; send?: Uint8Array; refusal: HandshakeRefusal; by: "us" | "peer" };

/** Client side of the handshake. Sends `hello` and `proof`; receives `challenge` and `accept`. */
export class ClientProof {
  readonly #options: ProofOptions;
  readonly #expectedId: string;
  readonly #hello: Uint8Array;
  #awaits: "challenge" | "accept" | "nothing" = "challenge";
  #transcript = new Uint8Array();

  /** `expectedId` is the id of the dialed node. */
  constructor(options: ProofOptions, expectedId: string) {
    this.#options = options;
    this.#expectedId = expectedId;
    this.#hello = encodeMessage({ type: "hello", ...introduction(options) });
  }

  /**
   * Begins the client's side of the handshake. Returns the instruction to send the hello message and read the
   * reply.
   */
  start(): Step {
    return { kind: "read", send: this.#hello };
  }

  /**
   * Handles a handshake message from the server, including its header. Returns what the connection must do
   * next.
   */
  receive(bytes: Uint8Array): Step {
    const message = decodeMessage(bytes);
    if (message?.type === "refuse") return this.#fail(message.refusal, "peer");
    if (message === undefined || message.type !== this.#awaits) return this.#fail("malformed");
    if (message.type === "challenge") return this.#answer(message, bytes);
    return message.type === "accept" ? this.#judge(message) : this.#fail("malformed");
  }

  #judge(accept: Evidence): Step {
    this.#awaits = "nothing";
    const { keys: [key], identity } = this.#options;
    const isMember = key === undefined
      ? accept.mac.length === 0
      : isSame(accept.mac, proveKey(key, "server", this.#transcript));
    if (!isMember) return this.#fail("proof");
    const peerId = this.#expectedId;
    if (!identity.verify(peerId, { bytes: this.#signed("server"), proof: accept.identity })) {
      return this.#fail("identity");
    }
    return { kind: "done", peerId, key };
  }

  #signed(role: Role): Uint8Array {
    return inRole(role, this.#transcript);
  }

  #answer(message: Message & { type: "challenge" }, bytes: Uint8Array): Step {
    const { version, introduction } = message;
    const { keys, binding, identity } = this.#options;
    if (version !== HANDSHAKE_VERSION) return this.#fail("version");
    if (introduction.keyed !== keys.length > 0) return this.#fail(keys.length > 0 ? "no-key" : "key-needed");
    if (introduction.nodeId !== this.#expectedId) return this.#fail("wrong-node");
    this.#awaits = "accept";
    this.#transcript = transcriptHash(binding, [this.#hello, bytes]);
    const mac = keys.length > 0 ? proveKey(keys[0], "client", this.#transcript) : new Uint8Array();
    const proof: Message = { type: "proof", mac, identity: identity.prove(this.#signed("client")) };
    return { kind: "read", send: encodeMessage(proof) };
  }

  #fail(refusal: HandshakeRefusal, by: "us" | "peer" = "us"): Step {
    this.#awaits = "nothing";
    return { kind: "failed", refusal, by };
  }
}

/**
 * Server side of the handshake. It verifies the client's proof before it sends its own, so that an
 * unauthenticated client never receives a value that depends on the cluster key.
 */
export class ServerProof {
  readonly #options: ProofOptions;
  #awaits: "hello" | "proof" | "nothing" = "hello";
  #peerId = "";
  #transcript = new Uint8Array();

  constructor(options: ProofOptions) {
    this.#options = options;
  }

  /** Returns the first action of the handshake, which is to read the client's hello message. */
  start(): Step {
    return { kind: "read" };
  }

  /**
   * Handles a handshake message from the client, including its header. Returns what the connection must do
   * next.
   */
  receive(bytes: Uint8Array): Step {
    const message = decodeMessage(bytes);
    if (message === undefined || message.type !== this.#awaits) return this.#refuse("malformed");
    if (message.type === "hello") return this.#challenge(message, bytes);
    if (message.type === "proof") return this.#judge(message);
    return this.#refuse("malformed");
  }

  #challenge({ version, introduction: caller }: Message & { type: "hello" }, bytes: Uint8Array): Step {
    const { keys, binding } = this.#options;
    if (version !== HANDSHAKE_VERSION) return this.#refuse("version");
    if (caller.keyed !== keys.length > 0) return this.#refuse(keys.length > 0 ? "key-needed" : "no-key");
    const challenge = encodeMessage({ type: "challenge", ...introduction(this.#options) });
    this.#awaits = "proof";
    this.#peerId = caller.nodeId;
    this.#transcript = transcriptHash(binding, [bytes, challenge]);
    return { kind: "read", send: challenge };
  }

  #judge(proof: Evidence): Step {
    const { keys, identity } = this.#options;
    const { mac } = proof;
    this.#awaits = "nothing";
    const key = keys.find((each) => isSame(mac, proveKey(each, "client", this.#transcript)));
    if (keys.length === 0 && mac.length > 0) return this.#refuse("malformed");
    if (keys.length > 0 && key === undefined) return this.#refuse("proof");
    const bytes = inRole("client", this.#transcript);
    if (!identity.verify(this.#peerId, { bytes, proof: proof.identity })) {
      return this.#refuse("identity");
    }
    return this.#accept(key);
  }

  #accept(key: Uint8Array | undefined): Step {
    const mac = key === undefined ? new Uint8Array() : proveKey(key, "server", this.#transcript);
    const identity = this.#options.identity.prove(inRole("server", this.#transcript));
    return {
      kind: "done",
      send: encodeMessage({ type: "accept", mac, identity }),
      peerId: this.#peerId,
      key,
    };
  }

  #refuse(refusal: HandshakeRefusal): Step & { kind: "failed" } {
    this.#awaits = "nothing";
    return refused(refusal);
  }
}

/** Returns the step with which the server sends a refusal to the client and ends the handshake. */
export function refused(refusal: HandshakeRefusal): Step & { kind: "failed" } {
  return { kind: "failed", send: encodeMessage({ type: "refuse", refusal }), refusal, by: "us" };
}

function introduction({ nodeId, keys, nonce }: ProofOptions): {
  version: number;
  introduction: Introduction;
} {
  return { version: HANDSHAKE_VERSION, introduction: { keyed: keys.length > 0, nonce, nodeId } };
}
