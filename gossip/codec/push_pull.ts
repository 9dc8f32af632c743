import type { AliveCache } from "./alive_cache.ts";
import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import { readAliveField, writeState } from "./messages.ts";
import type { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import { NO_BYTES } from "./text.ts";
import { type Draft, MessageType, NodeState, type PushPullNode } from "./types.ts";

/** Push/pull message. In a push/pull, two nodes exchange their full states: all known nodes, and Serf's state as opaque bytes. */
export interface PushPull {
  /**
   * Whether this exchange of full states (push/pull) is part of a join or reconnect, rather than one of the
   * periodic exchanges.
   */
  join: boolean;
  nodes: PushPullNode[];
  /** Serf's state; empty if there is none. Shares memory with the input when decoded. */
  userState: Uint8Array;
}

export interface PushPullHeader {
  join: boolean;
  nodes: number;
  userStateBytes: number;
}

/** Estimated size of a push/pull's header, in bytes. */
const HEADER_BYTES = 64;
/** Estimated size in bytes of a node's push/pull entry, if the encoded entry is not cached. */
const ENTRY_BYTES = 160;

/** Encodes a push/pull, with its type byte. */
export function encodePushPull(message: PushPull): Uint8Array {
  let expected = HEADER_BYTES + message.userState.length;
  for (const node of message.nodes) expected += node.stateEntry?.length ?? ENTRY_BYTES;
  const out = new MsgpackWriter(expected).byte(MessageType.pushPull).map(3).string("Join").bool(message.join)
    .string("Nodes").int(message.nodes.length).string("UserStateLen").int(message.userState.length);
  for (const node of message.nodes) {
    if (node.stateEntry !== undefined) out.verbatim(node.stateEntry);
    else writeState(out, node);
  }
  return out.verbatim(message.userState).finish();
}

/** Decodes the header of a push/pull. The reader must be positioned after the type byte. */
export function decodePushPullHeader(reader: MsgpackReader): PushPullHeader {
  const header: PushPullHeader = { join: false, nodes: 0, userStateBytes: 0 };
  reader.fields({
    Join: () => header.join = reader.bool(),
    Nodes: () => header.nodes = reader.uint(LIMITS.pushPullNodes),
    UserStateLen: () => header.userStateBytes = reader.uint(LIMITS.userStateBytes),
  });
  return header;
}

/**
 * Decodes a push/pull. The reader must be positioned after the type byte. Skips invalid entries, such as one with a name that is
 * not UTF-8. With `aliveCache`, records of alive nodes are reused if they have been decoded before.
 */
export function decodePushPull(reader: MsgpackReader, aliveCache?: AliveCache): PushPull {
  const header = decodePushPullHeader(reader);
  // Reject an impossible node count early: each entry takes at least one byte.
  if (header.nodes > reader.end - reader.at) throw new DecodeError("push/pull", "the input ends inside it");
  const nodes: PushPullNode[] = [];
  for (let i = 0; i < header.nodes; i++) {
    const start = reader.at;
    reader.skip();
    const node = decodeEntry(reader, { start, aliveCache });
    if (node !== undefined) nodes.push(node);
  }
  if (header.userStateBytes > reader.end - reader.at) {
    throw new DecodeError("push/pull", "the input ends inside the user state");
  }
  const userState = reader.bytes.subarray(reader.at, reader.at + header.userStateBytes);
  reader.at += header.userStateBytes;
  return { join: header.join, nodes, userState };
}

/**
 * Decodes the entry that begins at `start` and ends at the reader's position. Does not move the reader. Returns undefined if the
 * entry is invalid.
 */
function decodeEntry(
  reader: MsgpackReader,
  options: { start: number; aliveCache: AliveCache | undefined },
): PushPullNode | undefined {
  const { start, aliveCache } = options;
  const end = reader.at;
  const known = aliveCache?.fromState(reader.bytes, start, end);
  if (known !== undefined) return known;
  reader.at = start;
  try {
    const node = decodeNode(reader);
    return aliveCache && node?.state === NodeState.alive ? aliveCache.of(node) : node;
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    return undefined;
  } finally {
    reader.at = end;
  }
}

function decodeNode(reader: MsgpackReader): PushPullNode | undefined {
  const node: Draft<PushPullNode> = {
    incarnation: 0,
    node: "",
    addr: NO_BYTES,
    port: 0,
    meta: NO_BYTES,
    vsn: NO_BYTES,
    state: NodeState.alive,
  };
  for (let entries = reader.map(); entries > 0; entries--) {
    const field = reader.string();
    if (field === "Name") {
      node.node = reader.string();
    } else if (field === "State") {
      node.state = reader.uint(NodeState.left) as NodeState;
    } else if (!readAliveField(reader, node, { field })) {
      reader.skip();
    }
  }
  return node.node === "" ? undefined : node;
}
