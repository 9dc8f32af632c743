import assert from "node:assert/strict";
import { BlobService } from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import { missingBlobs } from "../../../cli/commands/images/send_images.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { ImageBench } from "../../../runtime/image/testing.ts";
import type { PeerAddress } from "../../cluster/peer/mod.ts";
import { startPeer, type TestPeer } from "../../cluster/peer/testing.ts";
import { fake } from "../../../tests/support/fake.ts";
import {
  blobPath,
  blobsOf,
  buildImage,
  concat,
  HOST_PLATFORM,
  jsonBlob,
  ociLayoutTar,
  type TestBlob,
  type TestImage,
  writeTar,
} from "../../../tests/support/images.ts";
import { randomBytes } from "../../../tests/support/random.ts";
import { startRegistry, type TestRegistry } from "../../../tests/support/registry.ts";
import { blobService, type BlobServiceOptions, Fetchers } from "./blob_service.ts";
import { MemberImages } from "./member_images.ts";
import { SharedImages, type SharedImagesOptions } from "./shared_images.ts";

const LAYER_BYTES = 4 << 20;
/** Longer than any pause of a busy machine. */
const PATIENCE_MS = 120_000;
const IMAGE = buildImage({
  layers: [{ big: { bytes: randomBytes(LAYER_BYTES) } }, { small: { content: "x" } }],
  compression: "none",
});
const [LAYER] = IMAGE.layers;

Deno.test("members share images", async (t) => {
  await using registry = await startRegistry();
  await registry.push(IMAGE, "test/web:1");
  await using front = new CountingFront(registry);
  await using cluster = await TestCluster.start(3);
  const { nodes } = cluster;
  const name = `${front.host}/test/web:1`;
  const remove = async (...of: TestNode[]) => {
    for (const { bench } of of) {
      const { images } = await bench.holdings();
      for (const image of images) await bench.store.remove(image);
    }
    front.requests.length = 0;
  };

  await t.step("of nodes that start at once, one pulls and the others follow its download", async () => {
    front.pause = { digest: LAYER.digest, until: () => untilAllHave(nodes, LAYER_BYTES / 4) };
    await Promise.all(nodes.map(({ bench }) => bench.store.ensure(name)));
    assert.deepEqual(front.requests.toSorted(), [IMAGE.config, ...IMAGE.layers].map((b) => b.digest).sort());
    front.pause = undefined;
  });
  await t.step("an image given by digest needs no registry if a member has it", async () => {
    await remove(nodes[1]);
    front.isAway = true;
    const wanted = `${front.host}/test/web@${IMAGE.manifest.digest}`;
    const image = await nodes[1].bench.store.ensure(wanted);
    await nodes[1].bench.withFiles(image, async (dir) => {
      assert.equal((await Deno.stat(`${dir}/big`)).size, LAYER_BYTES);
    });
    await remove(nodes[1]);
    const other = nodes[1].bench.store.ensure(`${front.host}/test/other@${IMAGE.manifest.digest}`);
    await assert.rejects(other, { code: "not-found" }, "members have it in another repository");
    front.isAway = false;
  });
  await t.step("members that do not answer are asked again if the registry fails", async () => {
    front.isAway = true;
    for (const node of [nodes[0], nodes[2]]) node.busyCalls = 1;
    await nodes[1].bench.store.ensure(`${front.host}/test/web@${IMAGE.manifest.digest}`);
    assert.deepEqual(nodes.map(({ busyCalls }) => busyCalls), [0, 0, 0]);
    front.isAway = false;
  });
  await t.step("an archive may omit layers that another member has", async () => {
    await remove(nodes[1]);
    const { store } = nodes[1].bench;
    const { signal } = new AbortController();
    const has = async (digest: string) => (await store.findBlobs([digest])).includes(digest);
    assert.deepEqual([await has(LAYER.digest), await has(`sha256:${"0".repeat(64)}`)], [true, false]);
    const whole = ociLayoutTar([{ image: IMAGE, name: "test/pushed:1" }]);
    const parts = await Array.fromAsync(missingBlobs(ReadableStream.from([whole]), { has, signal }));
    assert(concat(parts).length < whole.length - LAYER.size);
    const [{ digest }] = await store.load(ReadableStream.from(parts));
    assert.equal(digest, IMAGE.manifest.digest);
  });
  await t.step("an image is saved from other members, and loads with the same digest", async () => {
    const { bench: { store } } = nodes[1];
    const { digest } = IMAGE.manifest;
    const options = { name: `test/saved@${digest}`, signal: new AbortController().signal };
    await remove(nodes[1]);
    const archive = await Array.fromAsync(store.save(digest, options));
    const [earlier] = await store.load(ReadableStream.from(archive));
    assert.equal(earlier.name, `docker.io/${options.name}`);
    const [loaded] = await store.load(ReadableStream.from(archive), { name: "test/saved:1" });
    assert.deepEqual([loaded.name, loaded.digest], ["docker.io/test/saved:1", digest]);
    const [copy] = await store.load(ReadableStream.from(archive), { name: `test/copy@${digest}` });
    assert.equal(copy.name, `docker.io/test/copy@${digest}`);
    assert.deepEqual(concat(await Array.fromAsync(store.save(digest, options))), concat(archive));
    await assert.rejects(
      Array.fromAsync(store.save(`sha256:${"0".repeat(64)}`, options)),
      /no reachable node has/,
    );
  });
  for (const [kind, { top, blobs, collected }] of Object.entries(exportedIndexes())) {
    await t.step(`a loaded index ${kind} reaches other members and backups`, async () => {
      const [first, second, third] = nodes.map(({ bench }) => bench.store), { digest } = top;
      // Nothing listens there, so a pull that asks the registry fails.
      const name = "127.0.0.1:1/test/index:1", { signal } = new AbortController();
      const archive = writeTar({
        ...Object.fromEntries([top, ...blobs].map(({ digest, bytes }) => [blobPath(digest), { bytes }])),
        "index.json": { bytes: indexOf([top]).bytes },
      });
      await first.load(ReadableStream.from([archive]), { name });
      nodes[0].collected = collected?.digest;
      const saved = await Array.fromAsync(third.save(digest, { name, signal }));
      assert.deepEqual((await second.ensure(name, { digest })).config, (await first.ensure(name)).config);
      assert.equal((await third.load(ReadableStream.from(saved)))[0].digest, digest);
    });
  }
  await t.step("a pull that requires the registry fails if only members have the image", async () => {
    const images = nodes[1].bench.store, wanted = `${front.host}/test/web@${IMAGE.manifest.digest}`;
    const shared = new SharedImages(fake<SharedImagesOptions>({
      images: { resolve: images.resolve.bind(images), pull: images.pull.bind(images) },
      imageRecords: { get: () => undefined },
    }));
    const options = { requiresRegistry: true, signal: new AbortController().signal, onProgress() {} };
    await shared.pull(wanted, options);
    front.isAway = true;
    await assert.rejects(shared.pull(wanted, options), { code: "not-found" });
    front.isAway = false;
  });
  await t.step("what members have lost or damaged comes from the registry", async () => {
    await remove(nodes[2]);
    for (const { bench } of nodes.slice(0, 2)) {
      const path = (digest: string) =>
        `${bench.containerd.dir}/root/io.containerd.content.v1.content/blobs/${digest.replace(":", "/")}`;
      await Deno.remove(path(IMAGE.layers[1].digest));
      using file = await Deno.open(path(LAYER.digest), { write: true });
      await file.write(new Uint8Array(512).fill(7));
    }
    const options = { name, signal: new AbortController().signal };
    const saved = nodes[0].bench.store.save(IMAGE.manifest.digest, options);
    await assert.rejects(Array.fromAsync(saved), /no reachable node has sha256:/);
    const image = await nodes[2].bench.store.ensure(name);
    assert.equal(image.digest, IMAGE.manifest.digest);
    assert.deepEqual(front.requests.toSorted(), IMAGE.layers.map(({ digest }) => digest).sort());
  });
});

/** Returns indexes as engines export them, each with the other blobs of its archive. They share no blob. */
function exportedIndexes(): Record<string, { top: TestBlob; blobs: TestBlob[]; collected?: TestBlob }> {
  const [attested, attestation, nested, sparse, absent, hollow] = Array.from(
    { length: 6 },
    (_, i) => buildImage({ layers: [{ file: { content: `${i}` } }], config: { Cmd: [`/${i}`] } }),
  );
  const entry = ({ manifest }: TestImage, platform = HOST_PLATFORM) => ({ ...manifest, platform });
  const inner = indexOf([nested.manifest]);
  return {
    "with an attestation": {
      top: indexOf([entry(attested), entry(attestation, { os: "unknown", architecture: "unknown" })]),
      blobs: [attested, attestation].flatMap(blobsOf),
    },
    "of an index without platforms": { top: indexOf([inner]), blobs: [inner, ...blobsOf(nested)] },
    "with absent variants": {
      top: indexOf([entry(absent), entry(hollow), entry(sparse)]),
      blobs: [hollow.manifest, ...blobsOf(sparse)],
      collected: absent.manifest,
    },
  };
}

function indexOf(entries: readonly TestBlob[]): TestBlob {
  const mediaType = "application/vnd.oci.image.index.v1+json";
  const manifests = entries.map(({ bytes: _, ...descriptor }) => descriptor);
  return jsonBlob(mediaType, { schemaVersion: 2, mediaType, manifests });
}

/** A node's images and connections, without its other parts. */
interface TestNode {
  bench: ImageBench;
  peer: TestPeer;
  /** Number of the next calls to this node that fail. */
  busyCalls: number;
  /** Digest of a blob that the node reports, but that containerd collects before another node reads it. */
  collected?: string;
}

class TestCluster implements AsyncDisposable {
  private constructor(readonly nodes: readonly TestNode[], private readonly owned: AsyncDisposable) {}

  static async start(size: number): Promise<TestCluster> {
    await using stack = new AsyncDisposableStack();
    const ids = Array.from({ length: size }, (_, i) => `n${i}`);
    const directory = new Map<string, Omit<PeerAddress, "nodeId">>();
    const nodes: TestNode[] = await Promise.all(ids.map(async (nodeId): Promise<TestNode> => {
      const bench = stack.use(await ImageBench.create());
      const blobs: BlobServiceOptions["blobs"] = {
        open: (digest, options) => bench.store.blobs.open(digest, options),
        present: async (digests, signal) => [
          ...await bench.store.blobs.present(digests, signal),
          ...digests.filter((digest) => digest === nodes[ids.indexOf(nodeId)].collected),
        ],
      };
      const fetchers = new Fetchers();
      const own: { peer?: TestPeer } = {};
      const network = {
        get streams() {
          return own.peer!.streams;
        },
        client: ((service, id) => {
          const callee = nodes[ids.indexOf(id)];
          if (callee.busyCalls === 0) return own.peer!.peers.client(service, id);
          callee.busyCalls--;
          throw new Error("no answer");
        }) as TestPeer["peers"]["client"],
      };
      const peer = own.peer = stack.use(
        await startPeer({
          nodeId,
          directory,
          routes: (router) => router.service(BlobService, blobService({ blobs, fetchers, network })),
        }),
      );
      const core = { lockManagers: () => ids, lifeOf: () => "live" as const, list: () => [] };
      const imageRecords = { list: () => [] };
      bench.store.joinMembers(
        new MemberImages({
          nodeId,
          core,
          imageRecords,
          network,
          fetchers,
          maxSilenceMs: PATIENCE_MS,
          log: silentLog,
        }),
      );
      return { bench, peer, busyCalls: 0 };
    }));
    return new TestCluster(nodes, stack.move());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.owned[Symbol.asyncDispose]();
  }
}

/** Resolves once each node has received this much of a blob. */
async function untilAllHave(nodes: readonly TestNode[], bytes: number): Promise<void> {
  await Promise.all(nodes.map(({ bench }) => bench.untilIngested(bytes)));
}

/** Forwards requests to a registry and records the digests of requested blobs. */
class CountingFront implements AsyncDisposable {
  readonly requests: string[] = [];
  readonly host: string;
  isAway = false;
  /** A blob whose second half is sent only after `until` resolves. */
  pause: { digest: string; until: () => Promise<void> } | undefined;
  readonly #server: Deno.HttpServer<Deno.NetAddr>;

  constructor(registry: TestRegistry) {
    this.#server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
      if (this.isAway) return new Response(null, { status: 404 });
      const { pathname } = new URL(request.url);
      const digest = /\/blobs\/(sha256:.*)/.exec(pathname)?.[1];
      if (digest !== undefined) this.requests.push(digest);
      const response = await fetch(`http://${registry.host}${pathname}`, { headers: request.headers });
      if (digest !== this.pause?.digest || digest === undefined) return response;
      const bytes = new Uint8Array(await response.arrayBuffer());
      return new Response(ReadableStream.from(this.#halves(bytes)), response);
    });
    this.host = `127.0.0.1:${this.#server.addr.port}`;
  }

  async *#halves(bytes: Uint8Array) {
    const half = bytes.length / 2;
    yield bytes.subarray(0, half);
    await this.pause!.until();
    yield bytes.subarray(half);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server.shutdown();
  }
}
