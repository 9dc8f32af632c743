import assert from "node:assert/strict";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, NO_IMAGES, startNodes } from "./nodes.ts";

const LOCAL = "the-token-in-the-data-dir";
const BUILT = "hypercore.internal/shop/web";
const application = "shop";

Deno.test("up keeps the build that serves, unless its user has built a newer one", async (t) => {
  let loaded = { name: "", digest: "" };
  const images = {
    ...NO_IMAGES,
    load: () => Promise.resolve([{ ...loaded, sizeBytes: 1, createdAtMs: 1, platform: "" }]),
  };
  await using cluster = await startNodes(["n1"], () => ({ parts: { token: LOCAL, images } }));
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  const apps = clientOf(node, AppService);
  const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });
  const userOf = async (name: string) =>
    as((await clientOf(node, TokenService).create({ name, role: "operate" }, as(LOCAL))).token);
  const [laptop, ci] = [await userOf("laptop"), await userOf("ci")];
  type User = typeof laptop;

  const build = async (user: User, version: number, name = BUILT) => {
    loaded = { name: `${name}:latest`, digest: `sha256:${String(version).repeat(64)}` };
    await clientOf(node, ImageService).load(createAsyncIterable([{ name }]), user);
  };
  /** Returns the version that serves after a change, and the change's warnings. */
  const after = async (events: AsyncIterable<RolloutEvent>) => {
    const warnings = (await Array.fromAsync(events)).flatMap(({ event }) =>
      event.case === "plan" ? event.value.warnings : []
    );
    const [{ services: [{ workloadIds }] }] = (await apps.list({ application }, laptop)).applications;
    const { imageDigest } = (await node.engine.list()).find(({ id }) => id === workloadIds[0])!;
    return [imageDigest.at(-1), ...warnings].join(" ");
  };
  let level = 0;
  const deploy = (user: User, image: { imageRef: string; imageDigest?: string }, keepsBuilds = false) => {
    const template = { ...image, env: [`LEVEL=${++level}`], memory: 64, health: { test: ["CMD", "true"] } };
    const services = [{ name: "web", template, startFirst: true }];
    return after(apps.deploy({ application: { name: application, services }, keepsBuilds }, user));
  };
  const up = async (user: User) => {
    const { digests } = await apps.listBuilds({ application }, user);
    return await deploy(user, { imageRef: BUILT, imageDigest: digests[BUILT] });
  };

  await t.step("a rollback lasts, also for the user who made the bad build", async () => {
    await build(laptop, 1);
    assert.equal(await up(laptop), "1");
    await build(ci, 2);
    assert.equal(await up(ci), "2");
    assert.equal(await after(apps.rollback({ application }, laptop)), "1");
    assert.deepEqual(
      [await up(laptop), await up(ci), await deploy(ci, { imageRef: BUILT })],
      ["1", "1", "1"],
    );
  });

  await t.step("a new build counts only for its user", async () => {
    await build(ci, 2);
    assert.match(await up(laptop), /^1 "web" keeps its build, although "ci" has made a newer one/);
    assert.deepEqual([await up(ci), await up(laptop)], ["2", "2"]);
    await build(ci, 3);
    assert.equal(await after(apps.update({ id: "shop/web", imageRef: BUILT }, laptop)), "3");
  });

  await t.step("a build that was rolled back does not return after a removal", async () => {
    assert.equal(await after(apps.rollback({ application }, laptop)), "2");
    await Array.fromAsync(apps.remove({ application }, laptop));
    assert.deepEqual((await apps.listBuilds({ application }, ci)).digests, {});
    await assert.rejects(deploy(ci, { imageRef: BUILT }, true), /was rolled back; deploy without --no-build/);
  });

  await t.step("the rollback of a loaded image lasts until the image is loaded again", async () => {
    const imageRef = "docker.io/library/web";
    for (const version of [4, 5]) {
      await build(ci, version, imageRef);
      assert.equal(await deploy(laptop, { imageRef }), String(version));
    }
    assert.equal(await after(apps.rollback({ application }, laptop)), "4");
    assert.equal(await deploy(laptop, { imageRef }), "4");
    await build(ci, 5, imageRef);
    assert.equal(await deploy(laptop, { imageRef }), "5");
  });
});
