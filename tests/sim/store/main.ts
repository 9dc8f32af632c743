/**
 * Simulates the record store of a large cluster, and prints Markdown (`deno task sim:store`). `--nodes`, `--applications`, `--deploys`
 * (per day) and `--days` change its size, and `--full-days` shortens it (see `StoreScenario`).
 */

import process from "node:process";
import { parseArgs } from "node:util";
import { QUOTA_NAMES, QUOTAS } from "../../../agent/cluster/records/core/quotas.ts";
import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { REPLICAS, runStoreScenario } from "./scenario.ts";

const { values } = parseArgs({
  args: Deno.args,
  options: {
    nodes: { type: "string", default: "2000" },
    applications: { type: "string", default: "1000" },
    deploys: { type: "string", default: "5000" },
    days: { type: "string", default: "32" },
    "full-days": { type: "string", default: "Infinity" },
  },
});
const [nodes, applications, deploysPerDay, days] = [
  values.nodes,
  values.applications,
  values.deploys,
  values.days,
]
  .map(Number);
const report = await runStoreScenario({
  nodes,
  applications,
  deploysPerDay,
  days,
  fullDays: Number(values["full-days"]),
  onDay(day, { records }) {
    const sizes = QUOTA_NAMES.map((quota) => records.level(quota).used.size).join(" ");
    console.error(
      `day ${day} of ${days}, after ${Math.round(process.cpuUsage().user / 1e6)} s of CPU: ${sizes}`,
    );
  },
});
const { peaks, sizes, writtenPerDeploy, fileBytes, cpuMs, transfers } = report;
const kB = (bytes: number) => `${(bytes / 1_000).toFixed(1)} kB`;
const percent = (used: number, limit: number) => `${Math.round(100 * used / limit)} %`;

console.log(
  `${nodes} nodes, ${
    applications * REPLICAS
  } workloads, ${deploysPerDay} deploys a day for ${days} days; ${report.deploys} were made.\n`,
);
console.log("| quota | most records | of the limit | most bytes | of the limit |\n|---|---|---|---|---|");
for (const quota of QUOTA_NAMES) {
  const { size, bytes } = peaks[quota], { limit } = QUOTAS[quota];
  const cells = [quota, size, percent(size, limit.size), formatSize(bytes), percent(bytes, limit.bytes)];
  console.log(`| ${cells.join(" | ")} |`);
}
console.log(`\nRecords at the end of the last days: ${sizes.slice(-5).join(", ")}.`);
console.log(
  `A deploy takes ${cpuMs.deploy.toFixed(1)} ms of CPU, appends ${kB(writtenPerDeploy.appended)}, ` +
    `and causes ${kB(writtenPerDeploy.replaced)} of compaction.`,
);
console.log(`A start reads ${formatSize(fileBytes)} in ${(cpuMs.start / 1_000).toFixed(1)} s of CPU.`);
console.log(`A join takes ${(cpuMs.join / 1_000).toFixed(1)} s of CPU on both members together.\n`);
console.log("| comparison | listed | largest message | records fetched |\n|---|---|---|---|");
for (const [name, { listedBytes, largestBytes, fetched }] of Object.entries(transfers)) {
  console.log(`| ${name} | ${kB(listedBytes)} | ${kB(largestBytes)} | ${fetched} |`);
}
