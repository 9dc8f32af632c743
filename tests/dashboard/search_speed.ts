/** Measures a node's search of a full log: deno run -A --no-check tests/dashboard/search_speed.ts [MIB] */
import { LogScanner } from "../../agent/operations/logs/scan.ts";
import { LogFile } from "../../runtime/io/log_file.ts";
import { readDatedLog } from "../../runtime/io/log_reader.ts";

const bytes = Number(Deno.args[0] ?? 48) * 2 ** 20;
const LINE =
  '10.0.0.7 - - "GET /orders/1234 HTTP/1.1" \x1b[32m200\x1b[0m 5120 "Mozilla/5.0 (X11; Linux x86_64)"\n';

await using stack = new AsyncDisposableStack();
const directory = await Deno.makeTempDir({ prefix: "hc-search-" });
stack.defer(() => Deno.remove(directory, { recursive: true }));
const file = new LogFile(`${directory}/a.log`, { limits: { maxBytes: bytes, maxFiles: 1 } });
await file.open();
await Deno.writeTextFile(file.path, "the first line\n", { append: true });
while (file.size() < bytes) await Deno.writeTextFile(file.path, LINE.repeat(10_000), { append: true });

const scanner = new LogScanner({ logs: (_id, options = {}) => readDatedLog(file, options) });
for (const text of ["orders", "first line", "absent"]) {
  const [startMs, cpu] = [performance.now(), process.cpuUsage()];
  const request = { workloadId: "a", removedMs: 0n, text, before: BigInt(file.size()) };
  const { lines } = await scanner.scan(request, new AbortController().signal);
  const { user, system } = process.cpuUsage(cpu);
  console.log(text, {
    lines: lines.length,
    ms: Math.round(performance.now() - startMs),
    cpuMs: Math.round((user + system) / 1000),
    peakMib: Math.round(process.resourceUsage().maxRSS / 1024),
  });
}
