/** Takes the screenshots in docs/images/ of a cluster with simulated load: `deno task screenshots`. */
import { create, fromJson, type JsonValue } from "@bufbuild/protobuf";
import { clientOf, startNodes, type TestNode } from "../cluster/nodes.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type Appearance, Browser, type Page } from "../support/browser.ts";
import { BusyProxy, simulateLoad } from "./simulated_load.ts";

const FOLDER = new URL("../../docs/images/", import.meta.url);
const NAMES = ["fra-1", "fra-2", "ams-1", "ams-2"];
const WORKLOADS = {
  mail: "ghcr.io/example/mail:2.3",
  metrics: "docker.io/prom/prometheus:v3",
  registry: "docker.io/library/registry:3",
  queue: "docker.io/library/rabbitmq:4",
  search: "docker.io/library/redis:7",
};
const DESK: Appearance = { width: 1280, height: 860 };
const PHONE: Appearance = { width: 390, height: 844, scheme: "dark", scale: 1.5 };
/** Time until the metrics of all nodes have arrived, milliseconds. */
const METRICS_MS = 11_000;
/** Time until a page is drawn after a change, milliseconds. */
const DRAWN_MS = 600;

/** Deploys two revisions of an application. */
async function deploy(node: TestNode): Promise<void> {
  const apps = clientOf(node, AppService);
  for (const version of ["4.1", "4.2"]) {
    const web = { imageRef: `ghcr.io/example/shop-web:${version}`, memory: 128 };
    const worker = { imageRef: "ghcr.io/example/shop-worker:4.1", memory: 128 };
    const services = [{ name: "web", replicas: 3, template: web }, { name: "worker", template: worker }];
    const application = fromJson(ApplicationSchema, { name: "shop", services } as JsonValue);
    for await (const { event } of apps.deploy({ application })) {
      if (event.case === "outcome" && event.value.problem !== "") throw new Error(event.value.problem);
    }
  }
}

async function take(page: Page, name: string, options: { view: string; shows: RegExp; look: Appearance }) {
  await page.show(options.look);
  await page.run(`location.hash = ${JSON.stringify(options.view)}`);
  await page.sees(options.shows);
  await new Promise((resolve) => setTimeout(resolve, DRAWN_MS));
  await Deno.writeFile(
    new URL(`dashboard-${name}.webp`, FOLDER),
    await page.tab.screenshot({ type: "webp", quality: 80 }),
  );
}

const proxies = NAMES.map(() => new BusyProxy());
await using cluster = await startNodes(NAMES, (name) => ({ parts: { proxy: proxies[NAMES.indexOf(name)] } }));
const { nodes } = cluster;
const { running } = nodes[0];
for (const proxy of proxies) proxy.ids = () => running.cluster.core.list().map(({ workload }) => workload.id);
simulateLoad(nodes);
for (const [name, imageRef] of Object.entries(WORKLOADS)) {
  await running.calls.spawn(create(VmSpawnRequestSchema, { name, imageRef, memory: 256 }));
}
await deploy(nodes[0]);

await Deno.mkdir(FOLDER, { recursive: true });
await using browser = await Browser.start();
const page = await browser.open(`http://127.0.0.1:${running.httpAddress.port}/`, DESK);
await page.sees(/Latest events/);
await new Promise((resolve) => setTimeout(resolve, METRICS_MS));
await take(page, "cluster", { view: "#/", shows: /ams-1/, look: DESK });
await take(page, "workloads", { view: "#/workloads", shows: /metrics/, look: DESK });
await take(page, "application", { view: "#/apps/shop", shows: /Deployments/, look: DESK });
await take(page, "phone", { view: "#/workloads", shows: /metrics/, look: PHONE });
