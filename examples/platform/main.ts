/** The life of one tenant of a hosting platform. README.md says how to run it. */

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import process from "node:process";
import type { DescService } from "@bufbuild/protobuf";
import { type Client, createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { PurgeService } from "../../proto/gen/hypercore/v1/inventory_pb.ts";
import { LogService } from "../../proto/gen/hypercore/v1/log_pb.ts";
import { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { UsageService } from "../../proto/gen/hypercore/v1/usage_pb.ts";

const { API = "http://127.0.0.1:8000", HYPERCORE = "hypercore", HYPERCORE_TOKEN: admin } = process.env;
const { IMAGE = "nginx:1", PORT = "80" } = process.env;
if (!admin) throw new Error("Set HYPERCORE_TOKEN to a token with the role admin");

// The name is random, because the last step deletes everything in the scope.
const tenant = `demo${crypto.randomUUID().slice(0, 8)}`;
const scope = `${tenant}-*`;
const application = `${tenant}-shop`;
/** Prices in cents, for one unit of each figure. */
const PRICES = {
  cpuSeconds: 0.0005,
  reservedCpuSeconds: 0.0002,
  reservedMemoryGibHours: 0.5,
  volumeGibHours: 0.02,
  fileGibHours: 0.02,
  externalOutBytes: 1e-9,
};

function connect<Service extends DescService>(service: Service, token: string): Client<Service> {
  const transport = createConnectTransport({
    baseUrl: API,
    interceptors: [(next) => (request) => {
      request.header.set("authorization", `Bearer ${token}`);
      return next(request);
    }],
  });
  return createClient(service, transport);
}

/** Waits for a rollout, and returns the application's URLs. A failed rollout is an outcome with a problem. */
async function finish(rollout: AsyncIterable<RolloutEvent>): Promise<string[]> {
  for await (const { event } of rollout) {
    if (event.case !== "outcome") continue;
    if (event.value.problem !== "") throw new Error(`${event.value.problem}\n${event.value.logs}`);
    return event.value.urls;
  }
  throw new Error("The rollout has ended without an outcome");
}

async function deploy(token: string): Promise<void> {
  const secret = `${application}_key`;
  await connect(SecretService, token).set({ name: secret, value: new TextEncoder().encode("open sesame") });
  const template = {
    imageRef: IMAGE,
    milliCpus: 500,
    memory: 128,
    ports: { 80: Number(PORT) },
    domains: [`shop.${tenant}.example`],
    secretEnv: { API_KEY: secret },
    mounts: [{ type: "volume" as const, source: `${application}_data`, target: "/data" }],
  };
  const request = { application: { name: application, services: [{ name: "web", template }] } };
  console.log("Deployed:", ...await finish(connect(AppService, token).deploy(request)));
}

/** Follows the logs until the first lines arrive. */
async function printLogs(token: string): Promise<void> {
  using stack = new DisposableStack();
  const { signal } = stack.adopt(new AbortController(), (call) => call.abort());
  const logs = connect(LogService, token).read({ names: [application], follow: true }, { signal });
  for await (const { event } of logs) {
    if (event.case !== "lines") continue;
    return console.log(`Log of ${event.value.name}: ${new TextDecoder().decode(event.value.data).trimEnd()}`);
  }
}

/** Takes the figures from the signed file, as a customer would. The command fails unless the file is valid. */
async function printBill(token: string): Promise<void> {
  const path = `${tenant}-usage.jsonl`;
  writeFileSync(path, (await connect(UsageService, token).export({})).file);
  const verified = execFileSync(HYPERCORE, ["proof", "verify", "--file", path, "--json"], {
    encoding: "utf8",
  });
  const { result, usage } = JSON.parse(verified);
  for (const used of usage) {
    const { name, cpuSeconds } = used;
    const cents = Object.entries(PRICES).reduce((sum, [figure, price]) => sum + used[figure] * price, 0);
    console.log(
      `Bill for ${name}: ${cpuSeconds} CPU seconds, ${cents.toFixed(6)} cents (${path} is ${result})`,
    );
  }
}

const { token } = await connect(TokenService, admin).create({
  name: tenant,
  role: "operate",
  scope,
  domains: [`*.${tenant}.example`],
  images: [IMAGE.replace(/:[^:/]+$/, "")],
  managesData: true,
  limits: { cpus: 1, memoryBytes: 512n << 20n, replicas: 2 },
});
console.log(`Created the tenant ${tenant}`);
try {
  await deploy(token);
  await printLogs(token);
  // A running workload is counted only up to its newest proof, so stop it before the last bill.
  await finish(connect(AppService, token).stop({ application }));
  await printBill(token);
} finally {
  const { parts, remaining } = await connect(PurgeService, admin).purgeScope({ scope });
  console.log(
    remaining.length === 0 ? `Deleted: ${parts.join(", ")}` : `Not yet deleted: ${remaining.join(" ")}`,
  );
}
