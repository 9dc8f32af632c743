import { CertificateOrderService } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";

/** Timeout of a call that waits until a member's proxy has applied a record, in milliseconds. */
const CONFIRM_MS = 10_000;
/** Maximum number of members that are asked concurrently to confirm that they have applied a record. */
const MAX_CALLS = 32;

export interface ReplicationOptions {
  core: Pick<ClusterCore, "nodes" | "headcount">;
  network: Pick<PeerNetwork, "client">;
  signal: AbortSignal;
  log: Log;
}

/**
 * Waits until the proxies of all reachable members have applied a record. With `needsMajority`, throws an Error unless a majority
 * of the members confirms the record.
 */
export async function replicate(
  { key, version }: StoredRecord,
  { parts, needsMajority }: { parts: ReplicationOptions; needsMajority: boolean },
): Promise<void> {
  const { core, network, signal, log } = parts;
  const calls = new Semaphore(MAX_CALLS);
  const request = { key, counter: BigInt(version.counter) };
  const others = core.nodes().filter(({ isSelf, kind, life }) =>
    !isSelf && kind === "hypercore" && life === "live"
  );
  const confirmed = await calls.map(others, async ({ id }) => {
    try {
      await network.client(CertificateOrderService, id).confirm(request, { timeoutMs: CONFIRM_MS, signal });
      return true;
    } catch (error) {
      signal.throwIfAborted();
      log.debug("a member has not confirmed that it stores a certificate's record", {
        key,
        node: id,
        reason: reasonOf(error),
      });
      return false;
    }
  }, signal);
  const count = 1 + confirmed.filter(Boolean).length;
  const { known } = core.headcount;
  if (needsMajority && count * 2 <= known) {
    throw new Error(`only ${count} of ${known} members can be reached`);
  }
}
