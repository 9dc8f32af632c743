import { machineFacts, measureInside, startBenchAgent } from "./support/agent.ts";
import { debianLayer } from "../support/debian_layer.ts";
import { TestHost } from "../support/host.ts";
import { busyboxImage } from "../support/images.ts";
import type { ContainRound } from "./support/contain_inside.ts";
import { median } from "./support/stats.ts";

/** Serves a page from memory: busybox's server takes most of a CPU for the same load, because it forks for each response. */
const NGINX = `user root root; daemon off; master_process off; pid /tmp/nginx.pid; error_log stderr;
events {}
http { access_log off; server { listen 8080; location / { return 200 "Hello.\\n"; } } }
`;

const NGINX_IMAGE = "docker.io/bench/nginx:1";

/** Default number of rounds per script, and seconds per measurement; overridden by ROUNDS and SECONDS. ONLY selects resources. */
const [ROUNDS, SECONDS] = [6, 4];

/** An address in the network of a test host at which nothing answers, so that connections stay open. */
const SILENT = "10.9.0.77";

/** Scripts of workloads that take all they can get, by resource. */
const SCRIPTS = {
  CPU: "while :; do :; done",
  processes: "while :; do sleep 1 & done 2>/dev/null",
  memory: "while :; do tail /dev/zero; done",
  disk: "while :; do dd if=/dev/zero of=/file bs=1M count=256; done",
  "open files": 'while :; do i=3; while [ $i -lt 1000 ]; do eval "exec $i</dev/null"; i=$((i+1)); done; done',
  connections: `while :; do nc -w 1 ${SILENT} 80 & done 2>/dev/null`,
};

const COLUMNS = [["neighbor", "p50Ms"], ["neighbor", "p99Ms"], ["control", "p99Ms"]] as const;

/**
 * Measures the latency of a workload's responses alone and beside a workload that exhausts a resource, in turns.
 * Returns Markdown.
 */
export async function containBench(): Promise<string> {
  const { ROUNDS: rounds = ROUNDS, SECONDS: seconds = SECONDS, ONLY: only } = Deno.env.toObject();
  await using outside = await TestHost.create();
  await using agent = await startBenchAgent();
  await agent.host.connect(outside, { address: "10.9.0.1", peerAddress: "10.9.0.2" });
  const nginx = busyboxImage({
    layers: [await debianLayer({ programs: ["/usr/sbin/nginx"] }), {
      "nginx.conf": { content: NGINX },
      "var/lib/nginx": { dir: true, mode: 0o777 },
      "var/log/nginx": { dir: true, mode: 0o777 },
    }],
    config: { Entrypoint: ["/usr/sbin/nginx", "-c", "/nginx.conf"], Cmd: [] },
  });
  await agent.load(nginx, NGINX_IMAGE);
  const inside = new URL("./support/contain_inside.ts", import.meta.url);
  const facts = machineFacts();
  const rows: string[] = [];
  for (const [resource, script] of Object.entries(SCRIPTS)) {
    if (only !== undefined && !only.split(",").includes(resource)) continue;
    const measured = await measureInside<ContainRound[]>(agent, inside, [
      script,
      String(rounds),
      String(seconds),
      NGINX_IMAGE,
    ]);
    const cells = COLUMNS.flatMap(([server, quantile]) => {
      const [alone, beside] = (["alone", "beside"] as const).map((when) =>
        median(measured.map((round) => round[when][server][quantile]))
      );
      return [alone.toFixed(2), beside.toFixed(2), (beside / alone).toFixed(2)];
    });
    rows.push(`| ${resource} | ${cells.join(" | ")} |`);
  }
  return [
    `${facts}; medians of ${rounds} rounds of ${seconds} s, in turns`,
    "",
    "| exhausted | p50 alone, ms | beside it | ratio | p99 alone, ms | beside it | ratio | control: p99 alone, ms | beside it | ratio |",
    "|---|---|---|---|---|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}
