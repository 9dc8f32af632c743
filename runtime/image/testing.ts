import assert from "node:assert/strict";
import { buildImage, concat, type TestBlob } from "../../tests/support/images.ts";
import { randomBytes } from "../../tests/support/random.ts";
import { startContainerd, type TestContainerd } from "../../tests/support/containerd.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";
import type { Credentials } from "./auth.ts";
import { parseReference } from "./reference.ts";
import { RegistryClient, type RegistryClientOptions } from "./registry.ts";
import { ImageStore, type ImageStoreOptions, type UnpackedImage } from "./mod.ts";

/** Snapshotter of all tests. */
export const SNAPSHOTTER = "overlayfs";

/** Names of all objects in a containerd instance, sorted. */
export interface ContainerdContents {
  images: string[];
  blobs: string[];
  ingests: string[];
  /** Committed and active snapshots. */
  snapshots: string[];
  leases: string[];
}

/** A containerd instance for one test, and image stores that use it. */
export class ImageBench implements AsyncDisposable {
  readonly client: ContainerdClient;
  readonly store: ImageStore;
  readonly #stores: ImageStore[] = [];

  private constructor(readonly containerd: TestContainerd) {
    this.client = containerd.client();
    this.store = this.newStore();
  }

  static async create(): Promise<ImageBench> {
    return new ImageBench(await startContainerd());
  }

  /** Creates another store on the same containerd. */
  newStore(options: Partial<ImageStoreOptions> = {}): ImageStore {
    const store = new ImageStore({
      client: this.client,
      snapshotter: SNAPSHOTTER,
      mirrors: {},
      insecureRegistries: [],
      credentials: () => Promise.resolve(undefined),
      ...options,
    });
    this.#stores.push(store);
    return store;
  }

  async holdings(): Promise<ContainerdContents> {
    const blobs: string[] = [];
    for await (const { info } of this.client.content.list({})) {
      blobs.push(...info.map(({ digest }) => digest));
    }
    const snapshots: string[] = [];
    for await (const { info } of this.client.snapshots.list({ snapshotter: SNAPSHOTTER })) {
      snapshots.push(...info.map(({ name }) => name));
    }
    const { images } = await this.client.images.list({});
    const { statuses } = await this.client.content.listStatuses({});
    const { leases } = await this.client.leases.list({});
    return {
      images: images.map(({ name }) => name).sort(),
      blobs: blobs.sort(),
      ingests: statuses.map(({ ref }) => ref),
      snapshots: snapshots.sort(),
      leases: leases.map(({ id }) => id),
    };
  }

  /** Resolves once containerd has received at least `bytes` bytes of an incomplete blob. */
  async untilIngested(bytes: number): Promise<void> {
    for (;;) {
      const { statuses } = await this.client.content.listStatuses({});
      if (statuses.some(({ offset }) => offset >= bytes)) return;
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  }

  /** Asserts that containerd has no images, content, snapshots, leases or ingests. */
  async assertEmpty(): Promise<void> {
    assert.deepEqual(await this.holdings(), {
      images: [],
      blobs: [],
      ingests: [],
      snapshots: [],
      leases: [],
    });
  }

  /** Mounts the image's file system read-only and calls `look` with the mount point. */
  async withFiles<T>(image: UnpackedImage, look: (dir: string) => T | Promise<T>): Promise<T> {
    const key = `view-${crypto.randomUUID()}`;
    // Create a read-only view of the snapshot. Its label keeps containerd from deleting the view in the
    // garbage collection that follows the removal of an image.
    const { mounts } = await this.client.snapshots.view({
      snapshotter: SNAPSHOTTER,
      key,
      parent: image.chainId,
      labels: { "containerd.io/gc.root": "1" },
    });
    const dir = await Deno.makeTempDir({ dir: this.containerd.scratch });
    const [{ type, source, options }] = mounts;
    const args = ["-t", type === "bind" ? "none" : type, "-o", options.join(","), source, dir];
    // fsconfig(2), which newer versions of mount(8) prefer, limits the list of layers to 255 bytes.
    await must("env", "LIBMOUNT_FORCE_MOUNT2=always", "mount", ...args);
    try {
      return await look(dir);
    } finally {
      await must("umount", dir);
      await this.client.snapshots.remove({ snapshotter: SNAPSHOTTER, key });
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const store of this.#stores) await store[Symbol.asyncDispose]();
    await this.containerd[Symbol.asyncDispose]();
  }
}

/** Runs a program. If it fails, throws an Error with its error output. */
export async function must(program: string, ...args: string[]): Promise<void> {
  const { success, stderr } = await new Deno.Command(program, { args, stdin: "null" }).output();
  if (!success) throw new Error(`Cannot run "${program}": ${new TextDecoder().decode(stderr)}`);
}

/** Returns a validator for `assert.rejects` that checks the code and message of a RuntimeError. */
export function refusal(code: RuntimeErrorCode, reason: RegExp): (error: unknown) => true {
  return (error) => {
    assert(error instanceof RuntimeError, String(error));
    assert.match(error.message, reason);
    assert.equal(error.code, code, error.message);
    assert.match(error.message, /^Cannot /);
    return true;
  };
}

/** An image with an incompressible layer of 300 kB. */
export const REGISTRY_IMAGE = buildImage({
  layers: [{ noise: { bytes: randomBytes(300_000) } }],
  compression: "none",
});

/** A registry client that records its delays instead of waiting. */
export class TestRegistryClient implements Disposable {
  readonly waits: number[] = [];
  readonly asked: string[] = [];
  readonly client: RegistryClient;

  constructor(options: Partial<RegistryClientOptions> & { login?: Credentials } = {}) {
    this.client = new RegistryClient({
      mirrors: {},
      insecureRegistries: [],
      credentials: (host) => {
        this.asked.push(host);
        return Promise.resolve(options.login);
      },
      wait: (ms, signal) => {
        this.waits.push(ms);
        return signal?.aborted ? Promise.reject(signal.reason) : Promise.resolve();
      },
      ...options,
    });
  }

  manifest(text: string, signal?: AbortSignal) {
    const reference = parseReference(text);
    return this.client.manifest(reference, reference.digest ?? reference.tag!, { signal });
  }

  async blob(text: string, blob: TestBlob, options: { offset?: number; signal?: AbortSignal } = {}) {
    const { endpoint } = await this.manifest(text);
    const chunks: Uint8Array[] = [];
    const stream = this.client.blob(parseReference(text), blob, { endpoint, offset: 0, ...options });
    for await (const chunk of stream) chunks.push(chunk);
    return concat(chunks);
  }

  [Symbol.dispose](): void {
    this.client[Symbol.dispose]();
  }
}
