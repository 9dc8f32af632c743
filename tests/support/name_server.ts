/** Program that answers all DNS queries on port 53 of the given address with 192.0.2.7. */
import { DnsServer } from "../../agent/discovery/dns/dns_server.ts";
import { silentLog } from "../../runtime/lib/log.ts";

const resolve = () => Promise.resolve({ address: "192.0.2.7", servers: [] });
new DnsServer({ hostname: Deno.args[0], port: 53, resolve, log: silentLog }).start();
