import type { ServiceImpl } from "@connectrpc/connect";
import type { SuccessorService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import { clientOfCall } from "../../rpc/principal.ts";
import { acceptDecided } from "../../scheduling/moves/unused_volumes.ts";
import { copiesOf } from "../../storage/volumes/core/mirroring.ts";
import { someOf } from "../check/core/snapshot.ts";
import { exchangeRecords, POLL_MS, refusal, type RemovalContext } from "./context.ts";

/** Maximum time to wait for a removed node to leave gossip, in milliseconds. */
const LEAVE_MS = 10_000;

/** This node's part in the removal of another node: taking over its data, and ending its membership. */
export class Successor implements AsyncDisposable {
  /**
   * The most recent removal in which this node has begun to end another node's membership. Only one node is
   * removed at a time.
   */
  latest: { nodeId: string; done: Promise<void> } | undefined;
  readonly #context: RemovalContext;
  readonly #closing = new AbortController();
  #settled: Promise<void> = Promise.resolve();

  constructor(context: RemovalContext) {
    this.#context = context;
  }

  /**
   * Returns the RPC service through which a node that is being removed from the cluster hands its data and
   * duties over to this node.
   */
  service(): ServiceImpl<typeof SuccessorService> {
    const { images, cluster: { recordSync, states, members }, storage, log } = this.#context;
    const { volumes, copyFiles, registers, backups: { backups, repositories } } = storage;
    return {
      async catchUp(_request, context) {
        const { nodeId } = callerOf(context);
        await Promise.all([recordSync.catchUpAll(nodeId), states.catchUp(nodeId)]);
        await acceptDecided(volumes, nodeId);
        return { copyRefusal: await copyFiles.refusal(0) };
      },
      async moveBackups({ volumeId }, context) {
        const { signal } = context;
        const from = callerOf(context).nodeId;
        const name = registers.records.get(volumeId)?.name ?? volumeId;
        await backups.whileLocked([name], {
          signal,
          work: () => repositories.moveOff(volumeId, { from, signal }),
        });
        return {};
      },
      async keepImage({ imageRef, digest }, { signal }) {
        await images.ensure(imageRef, { digest, signal });
        return {};
      },
      endMembership: async (_request, context) => {
        const { nodeId } = callerOf(context);
        const done = this.#endMembership(nodeId, clientOfCall(context.requestHeader));
        this.latest = { nodeId, done };
        this.#settled = done.catch(
          onFailure(log).warn("cannot remove a node from the list of members", { nodeId }),
        );
        // In a cluster with join tokens, respond only after the departing node has been removed from the
        // members. In other clusters, waiting would deadlock: there the node removes itself by leaving
        // gossip, which it does only after it gets this response.
        if (members.enrolled.isEnforced) await done;
        return {};
      },
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#settled;
  }

  /**
   * Throws `precondition` if a node still has volumes, copies or backups. These can arrive after the node's
   * own last check, for example from an import.
   */
  #requireNoData(nodeId: string): void {
    const { cluster: { view }, storage: { registers, backupRecords } } = this.#context;
    const isThere = (each: { nodeId: string }) => each.nodeId === nodeId;
    const backedUp = new Set(backupRecords.places().filter(isThere).map(({ volume }) => volume));
    const names = registers.records.registers().filter((each) =>
      each.holder === nodeId || backedUp.has(each.id) || (each.holder !== "" && copiesOf(each).some(isThere))
    ).map(({ name }) => name);
    if (names.length > 0) {
      throw refusal(view.nodeName(nodeId), `it still has data of volume ${someOf(names)}`);
    }
  }

  async #endMembership(nodeId: string, by = "an operator"): Promise<void> {
    const { config, revocation, cluster: { members, membership, records, recordSync, view, events }, log } =
      this.#context;
    const { signal } = this.#closing;
    const name = view.nodeName(nodeId);
    const hasLeft = () => (membership.participants().get(nodeId)?.status ?? "left") === "left";
    const awaitLeave = async () => {
      const endMs = performance.now() + LEAVE_MS;
      while (!hasLeft() && performance.now() < endMs) await sleep(POLL_MS, signal);
    };
    if (members.enrolled.isEnforced) {
      await recordSync.catchUpAll(nodeId);
      const keys = [...records.table.records].filter((record) =>
        record.version.writer === nodeId && record.value !== undefined &&
        records.writers.treatmentOf(record) === "suspended"
      ).map(({ key }) => key);
      log.info("a node is being removed as planned, so the settings that it wrote are not quarantined", {
        node: name,
        keys,
      });
      const spreadRecords = async () => {
        await exchangeRecords(this.#context, signal);
        this.#requireNoData(nodeId);
      };
      await revocation.revoke(nodeId, { retirement: { spreadRecords, awaitLeave } });
    } else {
      await awaitLeave();
      if (!hasLeft()) throw refusal(name, "it has not left the cluster");
      await membership.serf.forceLeave(name, { prune: true });
    }
    events.emit(config.nodeName, { case: "note", value: `${by} has removed node "${name}"` });
  }
}
