import assert from "node:assert/strict";
import { once } from "node:events";
import type { ConnectRouter, HandlerContext } from "@connectrpc/connect";
import {
  BlobService,
  type FindBlobsRequest,
  type ReadBlobRequest,
} from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { startPeer } from "../../cluster/peer/testing.ts";
import {
  blobService,
  type BlobServiceOptions,
  Fetchers,
  MAX_ASKED_BLOBS,
  MAX_FETCHED_IMAGES,
  MAX_FETCHERS,
  MAX_SENT_BLOBS,
} from "./blob_service.ts";
import { MemberImages } from "./member_images.ts";

const DIGEST = `sha256:${"a".repeat(64)}`;
const context = { signal: new AbortController().signal } as HandlerContext;

Deno.test("nodes take an image from nodes that started before them", () => {
  const fetchers = new Fetchers();
  const sources = Array.from({ length: 30 }, (_, i) => fetchers.start("web", `${i}`).map(Number));
  assert.deepEqual([sources[0], sources[4], sources[5], sources[29]], [[], [0], [1, 0], [7, 1, 0]]);
  sources.forEach((nodes, i) => assert(nodes.every((node) => node < i), `${i}: ${nodes}`));
  assert.deepEqual(fetchers.start("web", "5"), ["1", "0"], "a retry keeps its place");
  assert.deepEqual(fetchers.sources("web", "other"), ["7", "1", "0"]);
  assert.deepEqual(fetchers.sources("other", "5"), []);
});

Deno.test("rule 8: the known fetchers of images are limited", () => {
  const fetchers = new Fetchers();
  for (let i = 0; i <= MAX_FETCHERS + 1; i++) fetchers.start("web", `${i}`);
  const last = fetchers.sources("web", "other");
  assert.deepEqual(fetchers.start("web", "another"), last);
  for (let i = 0; i < MAX_FETCHED_IMAGES; i++) fetchers.start(`image ${i}`, "a");
  assert.deepEqual([fetchers.sources("web", "b"), fetchers.sources("image 0", "b")], [[], ["a"]]);
});

Deno.test("rule 8: a node sends a limited number of blobs at the same time", async () => {
  const opened = Promise.withResolvers<never>();
  const blobs = { open: () => opened.promise };
  const { read, find } = blobService(fake<BlobServiceOptions>({ blobs }));
  const open = (digest = DIGEST) =>
    (read({ digest, offset: 0n } as ReadBlobRequest, context) as AsyncGenerator).next();
  await assert.rejects(open("sha256:../../etc"), { code: "invalid" });
  const waiting = Array.from({ length: MAX_SENT_BLOBS }, () => open());
  await assert.rejects(open(), { code: "exhausted" });
  opened.reject(new Error("gone"));
  for (const each of waiting) await assert.rejects(each, /gone/);
  const digests = Array(MAX_ASKED_BLOBS + 1).fill(DIGEST);
  const question = fake<FindBlobsRequest>({ image: DIGEST, digests });
  await assert.rejects(Promise.try(() => find(question, context)), { code: "invalid" });
});

Deno.test("a node that sends nothing is skipped for the next source", async () => {
  using time = new FakeTime();
  const directory = new Map();
  const calls: string[] = [];
  const member = (nodeId: string, data?: Uint8Array<ArrayBuffer>) =>
    startPeer({
      nodeId,
      directory,
      routes: (router) =>
        router.service(BlobService, {
          find: () => ({ digests: [DIGEST], nodes: nodeId === "silent" ? ["silent"] : [] }),
          async *read(_request, { signal }) {
            calls.push(nodeId);
            if (data === undefined) await Promise.all([once(signal, "abort"), time.tick(550)]);
            yield { data };
          },
        }),
    });
  await using _silent = await member("silent");
  await using _other = await member("other", new Uint8Array([1, 2, 3]));
  await using own = await startPeer({ nodeId: "own", directory });
  const images = new MemberImages({
    nodeId: "own",
    core: { lockManagers: () => ["silent", "other", "own", "absent"], lifeOf: () => "live", list: () => [] },
    imageRecords: { list: () => [] },
    network: { streams: own.streams, client: own.peers.client.bind(own.peers) },
    fetchers: new Fetchers(),
    maxSilenceMs: 500,
    log: silentLog,
  });
  const received: number[] = [];
  const found = await images.find(DIGEST, [DIGEST], { isStarting: true });
  for await (const chunk of found.read(DIGEST, { offset: 0, endBytes: 3 })) received.push(...chunk);
  assert.deepEqual(received, [1, 2, 3]);
  assert(calls.includes("silent"), `${calls}`);
});

Deno.test("in a large cluster a few nodes are asked for an image, and further ones only if those lack it", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = new Map(), ranked = ["r1", "r2", "r3", "r4", "r5"];
  let holder = "loader", asked: string[] = [];
  for (const nodeId of [...ranked, "loader", "dead"]) {
    const find = () => {
      asked.push(nodeId);
      return { digests: nodeId === holder ? [DIGEST] : [], nodes: ["dead"] };
    };
    const read = async function* () {
      yield { data: new TextEncoder().encode(nodeId) };
    };
    const routes = (router: ConnectRouter) => router.service(BlobService, { find, read });
    stack.use(await startPeer({ nodeId, directory, routes }));
  }
  const own = stack.use(await startPeer({ nodeId: "own", directory }));
  const loaded = { name: "app", digest: DIGEST, nodeId: "loader", nodeName: "loader", isQuarantined: false };
  const images = new MemberImages({
    nodeId: "own",
    core: { lockManagers: () => ranked, lifeOf: (id) => id === "dead" ? "failed" : "live", list: () => [] },
    imageRecords: { list: () => [loaded] },
    network: { streams: own.streams, client: own.peers.client.bind(own.peers) },
    fetchers: new Fetchers(),
    log: silentLog,
  });
  const find = () => images.find(DIGEST, [DIGEST], { isStarting: true });
  const download = async () => {
    asked = [];
    const chunks = await Array.fromAsync((await find()).read(DIGEST, { offset: 0, endBytes: holder.length }));
    return { from: new TextDecoder().decode(chunks[0]), asked: asked.toSorted() };
  };

  // The node that has loaded the image is not among the highest-ranked ones, and an earlier downloader has died.
  assert.deepEqual(await download(), { from: "loader", asked: ["loader", "r1", "r2", "r3"] });
  holder = "r5";
  assert.deepEqual(await download(), { from: "r5", asked: ["loader", ...ranked] });
  assert.equal(await (await find()).has(DIGEST), true);
  holder = "nobody";
  assert.equal(await (await find()).has(DIGEST), false);
});
