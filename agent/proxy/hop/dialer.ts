import { untilAborted } from "../../../runtime/lib/async.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import type { Closer } from "../io/closer.ts";
import type { PeerUpstream } from "../types.ts";
import { type HopPeer, proveMembership } from "./handshake.ts";
import type { HopMembers } from "./members.ts";
import { HOP_ALPN, HOP_SERVER_NAME } from "./protocol.ts";

export { MembershipRefused } from "./handshake.ts";

/** An authenticated connection to another node's proxy. */
export interface Dialled {
  conn: Deno.Conn;
  peer: HopPeer;
}

/** Opens authenticated connections to other nodes' proxies, which accept them in `agent/proxy/hop/listener.ts`. */
export class HopDialer {
  constructor(private readonly members: HopMembers, private readonly closer: Pick<Closer, "end">) {}

  /**
   * Connects to a node with mutual authentication. Throws `MembershipRefused` if the node refuses this one, and an Error with the
   * reason for all other failures.
   */
  async dial({ node, hostname, port }: PeerUpstream, signal: AbortSignal): Promise<Dialled> {
    const { members } = this;
    if (!members.own) throw new Error("this node's proxy has no credentials for other nodes yet");
    const cert = await untilAborted(members.certificateOf(node), signal);
    if (cert === undefined) throw new Error("the node is no member, or has announced no certificate");
    const tcp = await connectTcp({ hostname, port, autoSelectFamily: false, signal });
    let conn: Deno.Conn = tcp;
    try {
      tcp.setNoDelay(true);
      const secure = conn = await Deno.startTls(tcp, {
        hostname: HOP_SERVER_NAME,
        caCerts: [cert],
        alpnProtocols: [HOP_ALPN],
      });
      const { alpnProtocol } = await untilAborted(secure.handshake(), signal);
      if (alpnProtocol !== HOP_ALPN) throw new Error(`its port ${port} is not a Hypercore proxy port`);
      await untilAborted(proveMembership(secure, { own: members.own, server: node }), signal);
      return { conn, peer: { node, cert } };
    } catch (error) {
      this.closer.end(conn); // Close through the `Closer`, because a pending TLS handshake would keep the socket open after a plain `close()`.
      throw error;
    }
  }
}
