// Clients in the network of a host: asks each URL of the arguments every 50 ms over a new connection, without waiting for earlier requests.
// Prints a line "URL SENT RECEIVED" for each success, with milliseconds since the epoch.
import { get } from "node:http";

const [INTERVAL_MS, TIMEOUT_MS] = [50, 1_000];

function ask(url: string): void {
  const sentMs = Date.now();
  get(url, { agent: false, signal: AbortSignal.timeout(TIMEOUT_MS) }, (response) => {
    if (response.statusCode === 200) console.log(url, sentMs, Date.now());
    response.on("error", () => {}).resume();
  }).on("error", () => {}); // a failure is a missing line
}

setInterval(() => Deno.args.forEach(ask), INTERVAL_MS);
