/** Program that answers all DNS queries on port 53 of the given address with 192.0.2.7. */
import { DnsServer } from "../../agent/proxy/dns/dns_server.ts";
import { silentLog } from "../../runtime/lib/log.ts";

const resolve = () => ({ type: "A", data: ["192.0.2.7"] } as const);
new DnsServer({ hostname: Deno.args[0], port: 53, resolve, log: silentLog }).start();
