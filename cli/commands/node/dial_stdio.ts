import { pipeline } from "node:stream/promises";
import { dialApi } from "../../../agent/api/tls/api_session.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { checkedSocket } from "../../client/http2_api.ts";
import { apiEndpoint } from "../../client/mod.ts";
import { GREETING } from "../../client/ssh_api.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";

/**
 * Runs `hypercore node dial-stdio`, the remote end of `--api ssh://`. Prints this user's credentials for the
 * agent, then connects standard input and output to the agent's API until either side closes.
 */
export async function dialStdio(options: ClientOptions, io: Io): Promise<number> {
  const { url, trust, authorization, checkServer } = apiEndpoint(options, io);
  const failure = (what: string) => (cause: unknown) => {
    throw new CommandError(`${what} ${url.host}: ${reasonOf(cause)}`, exitCode.failed, { cause });
  };
  const socket = await dialApi(url, trust).catch(failure("no agent answers at"));
  // The client may send a token of its own through this connection.
  checkedSocket(socket, checkServer).setNoDelay();
  await io.out(`${GREETING}${authorization().authorization ?? ""}\n`);
  const print = async () => {
    for await (const part of socket) await io.out(part);
  };
  await Promise.race([print(), pipeline(io.stdin().values(), socket)]).catch(
    failure("lost the connection to"),
  );
  return exitCode.ok;
}
