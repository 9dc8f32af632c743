import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import {
  BLOCK_BYTES,
  type BlockCopy,
  CopiesDifferError,
  type Peer,
} from "../../../runtime/mirror/contract.ts";
import { nextCopy } from "../volumes/core/epochs.ts";
import type { MirrorCopy, Register, Update } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { isDisputed } from "./core/disputes.ts";
import { continueFrom, type Primary } from "./core/steps.ts";
import { setAside } from "./set_aside.ts";

/** Interval at which a fetch looks for the room that it lacks, milliseconds. */
const ROOM_POLL_MS = 1_000;

/** What a fetch needs of its `VolumeMount`. */
interface Mount {
  readonly name: string;
  readonly primary: Primary;
  readonly value: Register;
  readonly copy: BlockCopy;
  peer(mirror: MirrorCopy): Peer;
  change(update: Update): Promise<Register>;
}

/** Gives the primary's unmounted copy the data of a mirror. If that is disputed and differs, the primary's file is set aside first. */
export class Fetch {
  /** When it began, by a monotonic clock; milliseconds. */
  readonly sinceMs = performance.now();
  readonly canceled = new AbortController();
  readonly #context: MirrorContext;
  readonly #mount: Mount;
  readonly #mirror: MirrorCopy;
  #lacksRoom = false;

  constructor(context: MirrorContext, { mount, mirror }: { mount: Mount; mirror: MirrorCopy }) {
    this.#context = context;
    this.#mount = mount;
    this.#mirror = mirror;
  }

  /** Why the volume is not mounted yet. */
  get status(): string {
    const data = `the latest data from its copy on node "${this.#mirror.nodeName}"`;
    return this.#lacksRoom
      ? `its node has no room for ${data}; free space there, or remove the diverged copy that "hypercore check" names`
      : `it waits for ${data}`;
  }

  /** See `Holder.fetch`. */
  async run({ isOutdated }: { isOutdated: boolean }): Promise<void> {
    const mount = this.#mount;
    const { id } = this.#mirror;
    using scope = new AbortScope([this.#context.signal, this.canceled.signal]);
    const { signal } = scope;
    if (isDisputed(mount.value, id)) {
      const isEqual = !await this.#isBlank() && await this.#keepUnlessEqual(signal);
      await mount.change(continueFrom(mount.primary, id));
      if (isEqual) return;
    }
    const isBlank = await this.#isBlank();
    const dataBytes = isBlank ? await this.#awaitRoom(signal) : undefined;
    await this.#pass({ isOutdated: isOutdated || isBlank, dataBytes, signal });
  }

  /** Returns whether the copies are equal. Otherwise it sets this node's aside, and leaves a blank one. */
  async #keepUnlessEqual(signal: AbortSignal): Promise<boolean> {
    try {
      await this.#pass({ isOutdated: false, onlyIfEqual: true, signal });
      return true;
    } catch (error) {
      if (!(error instanceof CopiesDifferError)) throw error;
    }
    const { value, primary } = this.#mount;
    const file = this.#context.files.list().find(({ id }) => id === primary.copyId)!;
    await setAside(this.#context, { file, value, hasDiverged: true });
    await makeBlank(this.#context, this.#mount);
    return false;
  }

  /** Resolves with the size of the mirror's data once this node's disk has room for it. Throws if the mirror fails meanwhile. */
  async #awaitRoom(signal: AbortSignal): Promise<number> {
    const { files, nodes } = this.#context;
    const { id: copyId, nodeId } = this.#mirror;
    for (;; await sleep(ROOM_POLL_MS, signal)) {
      const { takenBytes } = await nodes.client(nodeId).probe({ copyId }, { signal });
      this.#lacksRoom = takenBytes > await files.freeBytes();
      if (!this.#lacksRoom) return takenBytes;
    }
  }

  async #pass(
    options: { isOutdated: boolean; onlyIfEqual?: boolean; dataBytes?: number; signal: AbortSignal },
  ): Promise<void> {
    const mount = this.#mount;
    using operation = this.#context.operations.begin(mount.name, { kind: "catch-up" });
    const dataBytes = options.dataBytes ?? (await mount.copy.usage()).allocatedBytes;
    await mount.copy.holder.fetch(mount.peer(this.#mirror), {
      ...options,
      dataBytes,
      onProgress: operation.report,
    });
  }

  async #isBlank(): Promise<boolean> {
    const { copy } = this.#mount;
    const count = (await copy.usage()).sizeBytes / BLOCK_BYTES;
    return (await copy.mirror.listData({ first: 0, count })).length === 0;
  }
}

/** Replaces the primary's file, if there is one, by a blank one. */
export async function makeBlank({ files }: MirrorContext, { value, primary }: Mount): Promise<void> {
  await files.remove(primary.copyId);
  await files.create(nextCopy(value, primary.copyId), {
    sizeBytes: value.mirroring!.sizeBytes,
    isBlank: true,
  });
}
