import { formatHostPort } from "../../runtime/lib/hosts.ts";
import { CommandError, exitCode } from "../exit.ts";
import type { Io } from "../io.ts";
import type { ServerAddress } from "../port_owners.ts";

/**
 * Throws {@linkcode CommandError} unless a port on loopback belongs to root, as the agent's does, or to the
 * user of this command, as a tunnel of ssh does. Without TLS, nothing else tells the agent from a program
 * that another user has started on its port to collect tokens.
 *
 * Call this after connecting and before sending, so that the port cannot be taken in between.
 */
export function checkLocalServer(server: ServerAddress, io: Pick<Io, "portOwners" | "env">): void {
  const owners = io.portOwners?.(server);
  if (owners === undefined) return;
  const user = Deno.uid();
  const trusted = [0, user, ...user === 0 ? [Number(io.env("SUDO_UID"))] : []];
  const stranger = owners.find((uid) => !trusted.includes(uid));
  if (owners.length > 0 && stranger === undefined) return;
  const reason = stranger === undefined
    ? "the program that listens there cannot be identified"
    : `the program that listens there belongs to user ${stranger}, and not to root or you`;
  throw new CommandError(
    `Cannot send a token to ${formatHostPort({ host: server.hostname, port: server.port })}: ${reason}; ` +
      "check that the agent is running, or reach it with --api ssh://HOST",
    exitCode.failed,
  );
}
