/**
 * Program that connects to a domain every 40 milliseconds, to each address in turn, and verifies its certificate. It prints the serial number
 * of each new certificate to stderr, and its report as JSON when its input ends. Arguments: domain, file with the root certificate, addresses.
 */
import { once } from "node:events";
import process from "node:process";
import tls from "node:tls";

/** Output of the program. */
export interface TlsClientReport {
  handshakes: number;
  failures: string[];
  serials: string[];
}

const INTERVAL_MS = 40;
/** Maximum number of concurrent connections, so that a busy machine is not overloaded. */
const MAX_CONCURRENT = 16;

if (import.meta.main) {
  const [servername, file, ...addresses] = Deno.args;
  const ca = Deno.readTextFileSync(file);
  const report = { handshakes: 0, failures: [] as string[], serials: new Set<string>() };
  const connect = async (host: string) => {
    const socket = tls.connect({ host, port: 443, servername, ca });
    try {
      await once(socket, "secureConnect");
      report.handshakes++;
      const { serialNumber } = socket.getPeerCertificate();
      if (!report.serials.has(serialNumber)) console.error(`serial ${serialNumber}`);
      report.serials.add(serialNumber);
    } catch (error) {
      report.failures.push(`${new Date().toISOString()} ${host}: ${error}`);
    }
    socket.destroy();
  };
  const running = new Set<Promise<void>>();
  let next = 0;
  const timer = setInterval(() => {
    if (running.size >= MAX_CONCURRENT) return;
    const one = connect(addresses[next++ % addresses.length]).finally(() => running.delete(one));
    running.add(one);
  }, INTERVAL_MS);
  process.stdin.resume();
  await once(process.stdin, "end");
  clearInterval(timer);
  await Promise.all(running);
  const output: TlsClientReport = { ...report, serials: [...report.serials] };
  console.log(JSON.stringify(output));
  Deno.exit();
}
