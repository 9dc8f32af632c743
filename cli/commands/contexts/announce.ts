/** Tells the user which remote cluster a command is about to change. */

import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { bareHost, isLoopback } from "../../../runtime/lib/hosts.ts";
import { apiUrl, sshDestination } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import type { ClientOptions } from "../../options/mod.ts";

/** The last words of the commands that change nothing. Any other command counts as a change. */
const READING = new Set(
  `apps audit backups beacon certificates check checkout compare config dashboard events explain export info inspect
  key list logs members names port-forward ps reachability review rtt settings show stats status usage verify`
    .split(/\s+/),
);
/** Commands whose standard error belongs to a workload's program, so that a script may parse it. */
const RELAYING = new Set(["exec", "attach"]);

/** Names the cluster on standard error if the command is about to change one through a context or on another machine. */
export async function announceCluster(command: CommandUnknownOpts, io: Io): Promise<void> {
  const options = command.opts() as unknown as ClientOptions & { dryRun?: boolean; all?: boolean };
  if (READING.has(command.name()) || options.dryRun || io.isQuiet) return;
  if (!command.options.some(({ long }) => long === "--context")) return;
  if (command.name() === "upgrade" && !options.all) return; // upgrades only this machine
  if (RELAYING.has(command.name()) && !io.stderrIsTerminal) return;
  if (options.usedContext !== undefined) {
    await io.err(`Cluster: context "${options.usedContext.name}"\n`);
  } else if (sshDestination(options) !== undefined || !isLoopback(bareHost(apiUrl(options)))) {
    // The settings of the agent on this machine can name one of its own addresses.
    const isInstalled = options.api === undefined &&
      command.getOptionValueSource("grpcBindAddr") === "default";
    if (!isInstalled) await io.err(`Cluster: ${printable(options.api ?? options.grpcBindAddr)}\n`);
  }
}
