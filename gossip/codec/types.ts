/** Types of memberlist messages: the first byte of every packet, stream and compound part. */
export const MessageType = {
  ping: 0,
  indirectPing: 1,
  ack: 2,
  suspect: 3,
  alive: 4,
  dead: 5,
  pushPull: 6,
  compound: 7,
  user: 8,
  compress: 9,
  encrypt: 10,
  nack: 11,
  hasCrc: 12,
  err: 13,
  hasLabel: 244,
} as const;

/** State of a node in a push/pull. */
export const NodeState = { alive: 0, suspect: 1, dead: 2, left: 3 } as const;
export type NodeState = typeof NodeState[keyof typeof NodeState];

/** Probe of a node. The ack goes to the source address if given, otherwise to the packet's sender. */
export interface Ping {
  seqNo: number;
  /**
   * Name of the node that is pinged. A node with another name ignores the ping; an empty name matches every
   * node.
   */
  node: string;
  sourceAddr?: Uint8Array;
  sourcePort?: number;
  sourceNode?: string;
}

/** Asks a node to ping the target on the sender's behalf. */
export interface IndirectPing extends Ping {
  target: Uint8Array;
  /**
   * Gossip port of the node to ping. If 0, the node that is asked to ping uses its own gossip port number.
   */
  port: number;
  /**
   * Whether the node that is asked to ping must send a negative acknowledgement (nack) if the pinged node
   * does not respond.
   */
  nack: boolean;
}

/** Response to a {@linkcode Ping}. */
export interface Ack {
  seqNo: number;
  payload?: Uint8Array;
}

/** Reports that the target of an {@linkcode IndirectPing} did not respond. */
export interface Nack {
  seqNo: number;
}

/** Reports that a node did not respond to probes. */
export interface Suspect {
  incarnation: number;
  node: string;
  from: string;
}

/** Reports that a node is dead. If the node sent the message about itself (`from === node`), it has left instead. */
export type Dead = Suspect;

/** Announces a node's address, tags and incarnation. */
export interface Alive {
  readonly incarnation: number;
  readonly node: string;
  /** IP address in 4 or 16 bytes. Kept exactly as announced, because peers compare addresses bytewise. */
  readonly addr: Uint8Array;
  readonly port: number;
  readonly meta: Uint8Array;
  /** Six protocol version numbers: minimum, maximum and current version of memberlist, then of Serf. */
  readonly vsn: Uint8Array;
}

/** Entry of a node in a push/pull. */
export interface PushPullNode extends Alive {
  readonly state: NodeState;
  /** This node entry in its encoded push/pull form, if that is cached. */
  readonly stateEntry?: Uint8Array;
}

/** Makes the fields of a message writable, for decoders. */
export type Draft<T> = { -readonly [K in keyof T]: T[K] };
