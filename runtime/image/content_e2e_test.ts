import assert from "node:assert/strict";
import { randomBytes } from "../../tests/support/random.ts";
import { sleep } from "../lib/async.ts";
import { ingest, type IngestOptions, readContent } from "./content.ts";
import { blobPath, contentRoot } from "./content_files.ts";
import { withLease } from "./lease.ts";
import { digestOf } from "./manifest.ts";
import { ImageBench, refusal } from "./testing.ts";

const SIZE = 1_300_000;

Deno.test("large blobs are verified, and stored as containerd stores them", async (t) => {
  await using bench = await ImageBench.create();
  const { client } = bench;
  const root = (await contentRoot(client))!;
  await withLease(client, async (leaseId) => {
    const store = (bytes: Uint8Array, options: Partial<IngestOptions> = {}) =>
      ingest({
        client,
        leaseId,
        wait: sleep,
        ref: crypto.randomUUID(),
        size: bytes.length,
        source: (offset) => ReadableStream.from([bytes.subarray(offset)]),
        ...options,
      });
    const assertStored = async (bytes: Uint8Array) => {
      const digest = digestOf(bytes);
      assert.equal(digestOf(await readContent(client, digest, { maxBytes: SIZE })), digest);
      assert.equal(Deno.statSync(blobPath(root, digest)).mode! & 0o333, 0);
      assert.deepEqual([...Deno.readDirSync(`${root}/ingest`)], []);
    };

    await t.step("with a wrong digest", async () => {
      const digest = digestOf(randomBytes(10));
      await assert.rejects(store(randomBytes(SIZE), { digest }), refusal("failed", /does not match/));
      const { blobs, ingests } = await bench.holdings();
      assert.deepEqual([blobs, ingests], [[], []]);
      assert.throws(() => Deno.statSync(blobPath(root, digest)), Deno.errors.NotFound);
    });

    await t.step("with a digest and labels", async () => {
      const bytes = randomBytes(SIZE);
      const digest = digestOf(bytes);
      assert.deepEqual(await store(bytes, { digest, labels: { a: "b" } }), { digest, existed: false });
      assert.deepEqual((await client.content.info({ digest })).info?.labels, { a: "b" });
      await assertStored(bytes);
    });

    await t.step("without a digest, twice", async () => {
      const bytes = randomBytes(SIZE);
      for (const existed of [false, true]) {
        assert.deepEqual(await store(bytes), { digest: digestOf(bytes), existed });
        await assertStored(bytes);
      }
    });

    await t.step("although a garbage collection deletes the file before the commit", async () => {
      const bytes = randomBytes(SIZE);
      const { abort } = client.content;
      client.content.abort = async (...call) => {
        await Deno.remove(blobPath(root, digestOf(bytes)));
        return await abort(...call);
      };
      await store(bytes).finally(() => client.content.abort = abort);
      await assertStored(bytes);
    });
  });
});
