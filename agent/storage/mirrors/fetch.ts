import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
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

/** Thrown if the primary's disk has no space for the data of a mirror. */
export class NoSpaceError extends RuntimeError {}

/**
 * The parts of a `VolumeMount` that {@linkcode Fetch} needs to copy a mirror's data to the volume's primary.
 */
interface Mount {
  readonly name: string;
  readonly primary: Primary;
  readonly value: Register;
  readonly copy: BlockCopy;
  peer(mirror: MirrorCopy): Peer;
  change(update: Update): Promise<Register>;
}

/**
 * Copies a mirror's data into the primary's unmounted copy of a volume. If it is unknown which of two
 * differing copies is damaged, the primary's file is set aside first.
 */
export class Fetch {
  /** When the primary began to fetch the mirror's data, in monotonic milliseconds. */
  readonly sinceMs = performance.now();
  readonly canceled = new AbortController();
  readonly #context: MirrorContext;
  readonly #mount: Mount;
  readonly #mirror: MirrorCopy;

  constructor(context: MirrorContext, { mount, mirror }: { mount: Mount; mirror: MirrorCopy }) {
    this.#context = context;
    this.#mount = mount;
    this.#mirror = mirror;
  }

  /** Why the volume is not mounted yet. */
  get status(): string {
    return `it waits for the latest data from its copy on node "${this.#mirror.nodeName}"`;
  }

  /**
   * Copies the mirror's data into the primary's copy. Throws {@linkcode NoSpaceError} if the disk is too
   * full, and the errors of the storage layer's `fetch` operation.
   */
  async run({ isOutdated }: { isOutdated: boolean }): Promise<void> {
    const mount = this.#mount;
    const { id } = this.#mirror;
    using scope = new AbortScope([this.#context.signal, this.canceled.signal]);
    const { signal } = scope;
    if (isDisputed(mount.value, id)) {
      const isEqual = !await this.#isBlank() && await this.#keepUnlessEqual(signal);
      signal.throwIfAborted();
      await mount.change(continueFrom(mount.primary, id));
      if (isEqual) return;
    }
    const isBlank = await this.#isBlank();
    const dataBytes = isBlank ? await this.#requireSpace(signal) : undefined;
    await this.#pass({ isOutdated: isOutdated || isBlank, dataBytes, signal });
  }

  /**
   * Compares this node's copy of the volume with the mirror's, and returns whether they are equal. If they
   * differ, sets this node's copy aside and replaces it with a blank one.
   */
  async #keepUnlessEqual(signal: AbortSignal): Promise<boolean> {
    try {
      await this.#pass({ isOutdated: false, onlyIfEqual: true, signal });
      return true;
    } catch (error) {
      if (!(error instanceof CopiesDifferError)) throw error;
    }
    await this.#requireSpace(signal);
    signal.throwIfAborted();
    const { value, primary } = this.#mount;
    const file = this.#context.files.list().find(({ id }) => id === primary.copyId)!;
    await setAside(this.#context, { file, value, hasDiverged: true });
    await makeBlank(this.#context, this.#mount);
    return false;
  }

  /** Returns the size of the mirror's data, in bytes. Throws unless this node's disk has space for it. */
  async #requireSpace(signal: AbortSignal): Promise<number> {
    const { files, nodes } = this.#context;
    const { id: copyId, nodeId, nodeName } = this.#mirror;
    const { name, holderName } = this.#mount.value;
    const { takenBytes } = await nodes.client(nodeId).probe({ copyId }, { signal });
    await files.reclaim(takenBytes);
    const missingBytes = takenBytes - (await files.room()).roomBytes;
    if (missingBytes <= 0) return takenBytes;
    const reason =
      `its copies differ, and node "${holderName}" has too little free space to keep both versions; ` +
      `free ${formatSize(missingBytes)} there, or move its workload to node "${nodeName}"`;
    throw new NoSpaceError("unavailable", reason, { action: `use volume "${name}"` });
  }

  async #pass(
    options: { isOutdated: boolean; onlyIfEqual?: boolean; dataBytes?: number; signal: AbortSignal },
  ): Promise<void> {
    const mount = this.#mount;
    using operation = this.#context.operations.begin(mount.name, { kind: "catch-up" });
    const dataBytes = options.dataBytes ?? (await mount.copy.usage()).allocatedBytes;
    await mount.copy.primary.fetch(mount.peer(this.#mirror), {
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

/**
 * Creates an empty disk image for the volume's primary copy, and deletes the existing image if there is one.
 */
export async function makeBlank({ files }: MirrorContext, { value, primary }: Mount): Promise<void> {
  await files.remove(primary.copyId);
  await files.create(nextCopy(value, primary.copyId), {
    sizeBytes: value.mirroring!.sizeBytes,
    isBlank: true,
  });
}
