import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { CopyReference, CopyService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { blocksOf } from "../../../runtime/mirror/resync/block_ranges.ts";
import { MAX_CHECKSUM_BLOCKS, type Mirror } from "../../../runtime/mirror/contract.ts";
import { encodeStamp } from "../../../runtime/mirror/stamp.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import { nextCopy } from "../volumes/core/epochs.ts";
import { hasImage, mirrorsInSync, stagedOf } from "../volumes/core/mirroring.ts";
import { compareValues, type Register } from "../volumes/core/register.ts";
import { mirrorRequestOf } from "../volumes/mirrored_volumes.ts";
import { isRegister, plain } from "../volumes/volume_records.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { missingFile } from "./copy_files.ts";
import { isDisputed } from "./core/disputes.ts";
import { hasDiverged } from "./core/lineage.ts";
import { admits, isSameEpoch } from "./core/steps.ts";
import type { HeldVolumes } from "./held_volumes.ts";
import { idleTimes } from "./primary_writes.ts";
import type { Takeovers } from "./takeovers.ts";
import type { Witness } from "./witness.ts";
import { BEING_SENT } from "../volumes/volume_copies.ts";

/**
 * Returns the RPC service that other nodes call to manage this node's volume copies. The NBD exports of the
 * copies listen on the IP address that `host` returns.
 */
export function copyService(
  { registers, files, directories, manager }: MirrorContext,
  { held, takeovers, witness, host }: {
    held: HeldVolumes;
    takeovers: Takeovers;
    witness: Witness;
    host: () => string;
  },
): ServiceImpl<typeof CopyService> {
  /**
   * Stores the volume's replicated state that the caller has sent, so that earlier primaries are rejected
   * from now on, even after a restart. Returns the latest known state.
   */
  const learn = async (copy: CopyReference | undefined): Promise<Register> => {
    const base = copy?.register && plain(copy.register);
    if (!isRegister(base)) throw cannot("use a copy", "invalid", "its register is malformed");
    await registers.vote({ base });
    const value = registers.records.get(base.id)!;
    // A new primary can write to this node's copy before gossip reports the takeover.
    held.follow(value);
    return value;
  };
  const outdated = ({ name }: Register) =>
    refusal(name, { action: "mirror", reason: "the caller is not its primary, or has removed this mirror" });
  const shuttingDown = ({ name }: Register) =>
    refusal(name, { action: "mirror", reason: "this node is shutting down" });
  const withMirror = <T>(
    copy: CopyReference | undefined,
    call: HandlerContext,
    work: (mirror: Mirror, value: Register) => Promise<T>,
  ) => {
    const copyId = copy?.id ?? "";
    return files.lock.run(copyId, async () => {
      const value = await learn(copy);
      if (!admits(value, { caller: callerOf(call).nodeId, copyId })) throw outdated(value);
      if (files.isShutDown) throw shuttingDown(value);
      const isOfVolume = files.list().some(({ id, volumeId }) => id === copyId && volumeId === value.id);
      if (!isOfVolume || !await files.has(copyId)) throw missingFile(copyId);
      return await work(files.get(copyId).mirror, value);
    }, { signal: call.signal });
  };
  /** Throws unless every workload that uses one of these volumes is stopped for a move to the node `to`. */
  const requireHold = (names: readonly string[], to: string) => {
    const holds = names.flatMap((name) => manager.usersOf(name)).map(({ hold }) => hold);
    const isHeld = (name: string) =>
      holds.length === 0
        ? directories.reserved.get(name) === BEING_SENT
        : holds.every((hold) => hold?.nodeId === to && hold.volumes.includes(name));
    const used = names.find((name) => !isHeld(name));
    if (used !== undefined) {
      throw refusal(used, { action: "release", reason: "it is not being moved to the caller" });
    }
  };
  /**
   * Flushes volumes, and resolves once the calling node's copies have all their data. Throws if that stalls.
   */
  const prepareMove = async (
    names: readonly string[],
    { call, role }: { call: HandlerContext; role: "destination" | "successor" },
  ) => {
    const movePeer = callerOf(call).nodeId;
    const { signal } = call;
    // Protect the calling node's mirrors from removal until all volumes are ready to move. The first volume
    // may be ready hours before the last.
    using pins = new DisposableStack();
    await Promise.all(
      names.map((name) => held.require(name)).map(async ({ mount, repairs }) => {
        pins.use(repairs.pinCopyOn(movePeer, role));
        await mount.flush(signal);
        await repairs.complete({ movePeer, signal });
      }),
    );
  };
  return {
    async probe({ neededBytes, copyId, reclaims }) {
      // Fail rather than refuse, because a refusal means that this node will not have room after its return either.
      if (files.isDeparting && copyId === "") throw new RuntimeError("unavailable", "it is shutting down");
      if (reclaims) await files.reclaim(neededBytes, copyId);
      return {
        refusal: copyId === "" ? await files.refusal(neededBytes) ?? await files.portRefusal() : "",
        ...await files.room(copyId),
      };
    },
    awaitSync: async ({ volumes }, { signal }) => ({
      problems: await directories.mirrors?.awaitCopies(volumes, signal),
    }),
    async convert(request, { signal }) {
      await directories.mirrors?.convertEarly(mirrorRequestOf(request), signal);
      return {};
    },
    async create(copy, call) {
      const value = await learn(copy);
      // Create the file for a new mirror only if the request has the volume's current epoch (term of its
      // primary). A request from an earlier epoch can no longer add the mirror, so the file might never be
      // used or cleaned up.
      const canBeAdded = hasImage(value) && isSameEpoch(value, copy.register!);
      const isWanted = canBeAdded || stagedOf(value).some(({ id }) => id === copy.id);
      if (value.holder !== callerOf(call).nodeId || !isWanted) throw outdated(value);
      const reason = await files.refusal(0);
      if (reason !== undefined) throw refusal(value.name, { action: "mirror", reason });
      await files.create(nextCopy(value, copy.id), { sizeBytes: value.mirroring!.sizeBytes, isBlank: true });
      return {};
    },
    open: ({ copy, ...request }, call) =>
      withMirror(copy, call, async (mirror, value) => {
        // The primary reopens the exports of the remaining mirrors whenever it drops one.
        if (files.isDeparting && !request.isContinued) throw shuttingDown(value);
        if (!request.isContinued) await refuseDiverged(mirror, { id: copy!.id, value });
        return await mirror.open(request, { host: host(), primaryHost: callerOf(call).host });
      }),
    listData: async ({ copy, ...range }, call) => ({
      blocks: await withMirror(copy, call, (mirror) => mirror.listData(range)),
    }),
    async checksums({ copy, first, count, blocks }, call) {
      // Expand the requested range, given by `first` and `count`, into a list of blocks to checksum. If
      // `count` is too large, the list stays empty, and the mirror rejects the request.
      if (count > 0 && count <= MAX_CHECKSUM_BLOCKS) blocks = blocksOf({ first, count });
      // Hold the copy's lock only to look up the mirror. The checksums are computed outside the lock, so that
      // a takeover and the primary's other calls need not wait for them.
      const mirror = await withMirror(copy, call, (mirror) => Promise.resolve(mirror));
      const checksums = await mirror.checksums(blocks, call.signal);
      return { checksums: checksums as Uint8Array<ArrayBuffer> };
    },
    async inspect(copy, call) {
      const { stamp, ...report } = await withMirror(copy, call, (mirror, value) => {
        // A primary inspects a mirror before it mounts with it or adds it, and so leaves this one out.
        if (files.isDeparting) throw shuttingDown(value);
        return mirror.inspect();
      });
      return { ...report, stamp: stamp && encodeStamp(stamp) };
    },
    async track({ copy, ...request }, call) {
      await withMirror(copy, call, (mirror) => mirror.track(request));
      return {};
    },
    async judge({ register }, call) {
      // Use the volume's replicated state from the calling node's request, but do not store it, because a
      // node with a full disk must still be able to respond.
      const given = register && plain(register);
      if (!isRegister(given)) {
        throw cannot("assess the copies of a volume", "invalid", "its register is malformed");
      }
      const known = registers.records.get(given.id) ?? given;
      const value = compareValues(known, given) >= 0 ? known : given;
      if (value.holder !== callerOf(call).nodeId) throw outdated(value);
      return { verdict: await witness.judge(value) };
    },
    getIdleTimes: async ({ ids }) => ({ idleMs: await idleTimes({ files }, ids) }),
    depart: async (_, call) => ({ isNeeded: await held.dismiss(callerOf(call).nodeId) }),
    relieve({ holder }, call) {
      takeovers.relieve({ holder, witness: callerOf(call).nodeId });
      return {};
    },
    async prepare({ names }, call) {
      await prepareMove(names, { call, role: "destination" });
      return {};
    },
    async release({ names }, call) {
      const movePeer = callerOf(call).nodeId;
      const check = () => requireHold(names, movePeer);
      check();
      await prepareMove(names, { call, role: "successor" });
      // The workloads were stopped for the move, but only for a limited time, which can run out while the
      // volume is being flushed. So check again, right before the unmount, that they are still stopped.
      await allDone(names.map((name) => held.require(name).mount.close({ check })));
      return {};
    },
  };
}

/**
 * Throws `precondition` for a copy that must not be overwritten: one that has writes which the volume lacks
 * (diverged), or that may have intact blocks which are damaged on the primary (disputed).
 * `file_maintenance.ts` sets such a copy aside, and the primary then requests a new one. The whole image
 * is kept, because single blocks are of no use without their file system.
 */
async function refuseDiverged(mirror: Mirror, { id, value }: { id: string; value: Register }): Promise<void> {
  const isKept = isDisputed(value, id) && !mirrorsInSync(value).some((copy) => copy.id === id);
  if (!isKept && !hasDiverged((await mirror.inspect()).stamp, value)) return;
  throw refusal(value.name, {
    action: "mirror",
    reason: "this copy has diverged from the primary, and is being saved as a separate volume",
  });
}
