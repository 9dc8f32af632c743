import assert from "node:assert/strict";
import { toBinary } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { derivedKeys } from "../records/sealing.ts";
import { publishedWorkload } from "../core/broadcast/published_workload.ts";
import { MAX_SEALED_LABELS_BYTES } from "../core/limits.ts";
import { spawnRequest, workload } from "../core/testing.ts";
import { MAX_REMEMBERED_KEYS, SealedLabels } from "./sealed_labels.ts";

const LABELS = { team: "a", dsn: "password=marker" };

/** A node whose secret a test can change. */
class TestNode {
  secret = 1;
  changes = 0;
  readonly warnings: string[] = [];
  readonly labels = new SealedLabels({
    keys: derivedKeys(() => this.secret === 0 ? [] : [new Uint8Array(32).fill(this.secret)]),
    log: fake<Log>({ warn: (message: string) => void this.warnings.push(message) }),
  });

  constructor() {
    this.labels.onChange = () => this.changes++;
  }

  change(fields: { secret?: number }): void {
    Object.assign(this, fields);
    this.labels.refresh();
  }

  publish(sourceRequest = spawnRequest({ labels: LABELS, isListed: true })) {
    return publishedWorkload(this.labels.seal(workload("w", { sourceRequest }), sourceRequest)).state;
  }
}

Deno.test("a published state has no readable labels, and members decrypt them", () => {
  for (const secret of [0, 1]) {
    const [writer, reader] = [new TestNode(), new TestNode()];
    for (const node of [writer, reader]) node.change({ secret });
    const state = writer.publish();
    assert.doesNotMatch(new TextDecoder().decode(toBinary(WorkloadStateSchema, state)), /marker/);
    assert.deepEqual([state.requestIsCut, state.sourceRequest!.isListed], [true, false]);
    const { labels, isListed } = reader.labels.open(state).sourceRequest!;
    assert.deepEqual([labels, isListed], [LABELS, true]);
  }
});

Deno.test("routing variables are sealed, and stay out of the state that clients get", () => {
  const node = new TestNode();
  const env = ["VIRTUAL_HOST=marker.test", "PASSWORD=marker"];
  const published = node.publish(spawnRequest({ env, isListed: true }));
  const opened = node.labels.open(published);
  for (const state of [published, opened]) {
    assert.doesNotMatch(new TextDecoder().decode(toBinary(WorkloadStateSchema, state)), /marker/);
  }
  assert.deepEqual(node.labels.variablesOf(opened), { VIRTUAL_HOST: "marker.test" });
  assert.equal(opened.sourceRequest!.isListed, true);
  const tooLong = [...env, `HSTS=${"x".repeat(MAX_SEALED_LABELS_BYTES)}`];
  for (const request of [{ env, isListed: false }, { env: tooLong, isListed: true }]) {
    const state = node.labels.open(node.publish(spawnRequest(request)));
    assert.deepEqual([state.sourceRequest!.isListed, node.labels.variablesOf(state)], [false, {}]);
  }
});

Deno.test("a workload's sealed labels change only with the key", () => {
  const node = new TestNode();
  const request = spawnRequest({ labels: LABELS });
  const first = node.publish(request);
  node.change({});
  assert.deepEqual([node.publish(request), node.changes], [first, 0]);
  node.change({ secret: 2 });
  assert.notDeepEqual(node.publish(request), first);
  assert.equal(node.changes, 1);
});

Deno.test("labels open with a recent key, or once their key arrives", () => {
  const [writer, reader] = [new TestNode(), new TestNode()];
  const [early, late] = [writer.publish(), writer.publish()];
  writer.change({ secret: 2 });
  const rotated = writer.publish();
  const { labels, isListed } = reader.labels.open(rotated).sourceRequest!;
  assert.deepEqual([labels, isListed], [{}, false]);
  reader.change({ secret: 2 });
  for (const state of [rotated, early]) {
    assert.deepEqual(reader.labels.open(state).sourceRequest!.labels, LABELS);
  }
  for (let secret = 3; secret <= MAX_REMEMBERED_KEYS + 1; secret++) reader.change({ secret });
  assert.deepEqual(reader.labels.open(late).sourceRequest!.labels, {});
});

Deno.test("the longest labels are omitted beyond the limit, and the workload is unlisted", () => {
  const node = new TestNode();
  const long = Object.fromEntries(Array.from({ length: 60 }, (_, i) => [`k${i}`, "€".repeat(256)]));
  const constraints = Array.from({ length: 20 }, () => "x".repeat(500));
  const state = node.publish(spawnRequest({ labels: { ...long, team: "a" }, isListed: true, constraints }));
  assert.ok(state.sealedLabels.length <= MAX_SEALED_LABELS_BYTES);
  const { labels, isListed } = node.labels.open(state).sourceRequest!;
  assert.deepEqual([labels.team, Object.keys(labels).length, isListed], ["a", 6, false]);
});

Deno.test("damaged labels count as none, and are logged once", () => {
  const node = new TestNode();
  const state = node.publish();
  state.sealedLabels[30] ^= 1;
  for (const _ of [1, 2]) assert.deepEqual(node.labels.open(state).sourceRequest!.labels, {});
  assert.equal(node.warnings.length, 1);
});
