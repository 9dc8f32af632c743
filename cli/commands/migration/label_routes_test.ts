import assert from "node:assert/strict";
import { type LabeledContainer, lostRoutes, lostRoutesText } from "./label_routes.ts";

function container(owner: string, rest: Partial<LabeledContainer> = {}): LabeledContainer {
  const flags = { isMigrating: false, hasHostNetwork: false, mountsSocket: false, hasWebPort: false };
  return { owner, labels: {}, networks: ["edge"], ...flags, ...rest };
}

function migrate(names: string[], ...containers: LabeledContainer[]): string[] {
  const all = containers.map((each) => ({ ...each, isMigrating: names.includes(each.owner) }));
  return lostRoutes(all).map((each) => lostRoutesText(each, "Docker"));
}

const PROXY = container("edge", { mountsSocket: true, hasWebPort: true });
const BLOG = container("blog", { labels: { "traefik.http.routers.blog.rule": "Host(`blog.test`)" } });
const LOSS = 'the proxy in "edge" will no longer serve these routes of "blog": Host(`blog.test`)';

Deno.test("routes are lost when either the proxy or the site stays behind", () => {
  assert.deepEqual(migrate(["edge"], PROXY, BLOG, BLOG), [`"blog" stays in Docker, so ${LOSS}`]);
  assert.deepEqual(migrate(["blog"], PROXY, BLOG), [`"edge" stays in Docker, so ${LOSS}`]);
  assert.deepEqual(migrate(["blog", "edge"], PROXY, BLOG), []);
  assert.deepEqual(migrate(["other"], PROXY, BLOG, container("other")), []);
});

Deno.test("a log viewer is not taken for the proxy, and labels without a reader are no routes", () => {
  const viewer = container("logs", { mountsSocket: true });
  assert.deepEqual(migrate(["logs"], PROXY, BLOG, viewer), []);
  assert.equal(migrate(["logs", "blog"], PROXY, BLOG, viewer).length, 1);
  assert.deepEqual(migrate(["blog"], { ...PROXY, mountsSocket: false }, BLOG), []);
});

Deno.test("a proxy is found behind a socket proxy, behind a tunnel, and in the host's network", () => {
  const unpublished = { ...PROXY, hasWebPort: false };
  for (
    const proxy of [
      [{ ...PROXY, mountsSocket: false }, container("socket", { mountsSocket: true, networks: [] })],
      [unpublished],
      [{ ...unpublished, networks: [], hasHostNetwork: true }],
    ]
  ) assert.deepEqual(migrate(["blog"], ...proxy, BLOG), [`"edge" stays in Docker, so ${LOSS}`]);
  assert.deepEqual(migrate(["blog"], { ...unpublished, networks: ["own"] }, BLOG), []);
});

Deno.test("routes come from Traefik's rules and Caddy's addresses, and from no other label", () => {
  const routes = (labels: Record<string, string>) =>
    lostRoutes([PROXY, container("blog", { labels, isMigrating: true })]).flatMap(({ routes }) => routes);
  assert.deepEqual(routes({ caddy_1: "a.test", "caddy_1.basic_auth.ann": "hash", caddy: "" }), ["a.test"]);
  assert.deepEqual(routes({ "traefik.tcp.routers.db.rule": "HostSNI(`*`)" }), ["HostSNI(`*`)"]);
  assert.deepEqual(routes({ "traefik.enable": "true" }), ["Traefik's default rule"]);
  assert.deepEqual(routes({ ...BLOG.labels, "traefik.enable": "false" }), []);
});
