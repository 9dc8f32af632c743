/** Takes the screenshots in docs/images/ of a cluster with simulated load: `deno task screenshots`. */
import { create, fromJson, type JsonValue } from "@bufbuild/protobuf";
import { TAG } from "../../agent/cluster/core/tags.ts";
import { clientOf, startNodes, type TestNode } from "../cluster/nodes.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { MIN_COPY_BYTES } from "../../runtime/mirror/contract.ts";
import { MirroredShop, VOLUME } from "../cluster/mirrored_shop.ts";
import { type Appearance, Browser, type Page } from "../support/browser.ts";
import { BusyProxy, simulateLoad } from "./simulated_load.ts";

const DIRECTORY = new URL("../../docs/images/", import.meta.url);
const NAMES = ["fra-1", "fra-2", "ams-1", "ams-2"];
const WORKLOADS = {
  mail: "ghcr.io/example/mail:2.3",
  metrics: "docker.io/prom/prometheus:v3",
  registry: "docker.io/library/registry:3",
  queue: "docker.io/library/rabbitmq:4",
  search: "docker.io/library/redis:7",
};
const DESK: Appearance = { width: 1280, height: 860 };
/** Time until the metrics of all nodes have arrived, milliseconds. */
const METRICS_MS = 11_000;
/** Time until a page is drawn after a change, milliseconds. */
const DRAWN_MS = 600;

const WEB = {
  name: "web",
  replicas: 3,
  template: { imageRef: "ghcr.io/example/shop-web:4.2", memory: 128, ports: { 80: 80 } },
};
const WORKER = { name: "worker", template: { imageRef: "ghcr.io/example/shop-worker:4.1", memory: 128 } };

async function deploy(node: TestNode, services: object[]): Promise<void> {
  const application = fromJson(ApplicationSchema, { name: "shop", services } as JsonValue);
  for await (const { event } of clientOf(node, AppService).deploy({ application })) {
    if (event.case === "outcome" && event.value.problem !== "") throw new Error(event.value.problem);
  }
}

async function take(page: Page, name: string, options: { view: string; shows: RegExp; look: Appearance }) {
  await page.show(options.look);
  await page.run(`location.hash = ${JSON.stringify(options.view)}`);
  await page.sees(options.shows);
  await new Promise((resolve) => setTimeout(resolve, DRAWN_MS));
  await Deno.writeFile(
    new URL(`dashboard-${name}.webp`, DIRECTORY),
    await page.tab.screenshot({ type: "webp", quality: 80 }),
  );
}

function open(browser: Browser, { running }: TestNode): Promise<Page> {
  return browser.open(`http://127.0.0.1:${running.httpAddress.port}/`, DESK);
}

/** Takes the start page of four healthy nodes. */
async function takeCluster(browser: Browser): Promise<void> {
  const proxies = NAMES.map(() => new BusyProxy());
  await using cluster = await startNodes(
    NAMES,
    (name) => ({ cluster: { respawn: true }, parts: { proxy: proxies[NAMES.indexOf(name)] } }),
  );
  const { nodes } = cluster;
  const { running } = nodes[0];
  for (const proxy of proxies) {
    proxy.ids = () => running.cluster.core.list().map(({ workload }) => workload.id);
  }
  simulateLoad(nodes);
  // The check would warn that the simulated proxies have not opened their ports.
  using ports = new DisposableStack();
  for (const { running: { cluster: { membership: { self } } } } of nodes) {
    ports.use(Deno.listen({ hostname: self.address.host, port: Number(self.tags[TAG.hopPort]) }));
  }
  for (const [name, imageRef] of Object.entries(WORKLOADS)) {
    await running.calls.spawn(create(VmSpawnRequestSchema, { name, imageRef, memory: 256 }));
  }
  await deploy(nodes[0], [WEB, WORKER]);
  const page = await open(browser, nodes[0]);
  await page.sees(/Latest events/);
  await new Promise((resolve) => setTimeout(resolve, METRICS_MS));
  await take(page, "cluster", { view: "#/", shows: /ams-1/, look: DESK });
  await page.tab.close();
}

/** Takes the page of an application whose mirrored database has failed over. */
async function takeApplication(browser: Browser): Promise<void> {
  await using shop = new MirroredShop();
  const { holder, mirror } = await shop.start();
  const mounts = [{ type: "volume", source: VOLUME, target: "/data", sizeBytes: MIN_COPY_BYTES }];
  const db = {
    imageRef: "docker.io/library/postgres:17",
    memory: 256,
    mounts,
    volumeCopies: 2,
    volumeMinCopies: 1,
  };
  await deploy(mirror, [WEB, { name: "db", template: db }]);
  await shop.untilProtected();
  const page = await open(browser, mirror);
  shop.fail(holder);
  const look = { ...DESK, height: 900 };
  await take(page, "application", {
    view: "#/apps/shop",
    shows: / is down\n[^]*down for[^]*1 of 2 copies/,
    look,
  });
  await page.tab.close();
}

await Deno.mkdir(DIRECTORY, { recursive: true });
await using browser = await Browser.start();
await takeCluster(browser);
await takeApplication(browser);
