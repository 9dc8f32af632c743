/**
 * Size limits for messages. All except `udpBufferBytes` apply to received messages, so that a peer cannot exhaust this node's
 * memory.
 */
export const LIMITS = {
  /** Maximum size of a received UDP packet. */
  packetBytes: 65_536,
  /** Maximum size of a sent UDP packet. */
  udpBufferBytes: 1_400,
  /** Maximum size of an encrypted stream frame. A larger one closes the stream. */
  frameBytes: 20 * 1024 * 1024,
  /** Maximum size of a decompressed stream message. A larger one closes the stream. */
  streamBytes: 40 * 1024 * 1024,
  /** Maximum total size of the decompressed parts of a packet. A larger packet is dropped. */
  decompressedPacketBytes: 256 * 1024,
  /** Maximum nesting depth of compound and compress messages. A deeper packet is dropped. */
  nesting: 4,
  /** Maximum number of nodes in one exchange of full states between two nodes (push/pull). */
  pushPullNodes: 1_048_576,
  /**
   * Maximum size of Serf's part in an exchange of full states (push/pull), and of a user message on a stream.
   */
  userStateBytes: 20 * 1024 * 1024,
  /** Maximum size of a Serf message. Larger messages are dropped. */
  serfMessageBytes: 64 * 1024,
  /** Maximum size of a MessagePack map on a stream, such as a header, node state or error. */
  streamMapBytes: 4 * 1024,
  /** Maximum length of a node name. A message with a longer one is dropped. */
  nameBytes: 1_024,
  /** Maximum size of a node's meta data. A message with more is dropped. */
  metaBytes: 512,
  /**
   * Maximum number of user event slots in an exchange of full states (push/pull). A slot contains the events
   * with one Lamport time.
   */
  eventSlots: 65_536,
  /** Maximum number of user events with the same Lamport time in an exchange of full states (push/pull). */
  eventsPerSlot: 4_096,
  /** Maximum number of filters of a query. */
  filters: 64,
  /** Maximum number of node names in a query filter. */
  filterNodes: 65_536,
  /** Maximum number of encryption keys that a member may list in its response to a key ring query. */
  keys: 1_024,
  /** Maximum number of tags of a node. In practice, `metaBytes` permits fewer. */
  tags: 512,
} as const;
