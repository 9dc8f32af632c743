import { withoutLineEnd } from "../../../runtime/lib/text_files/credentials.ts";
import { decodeText, UNDECODED, UNDECODED_REASON } from "../../../runtime/lib/text_files/decode.ts";
import { SecretService } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { readAll, readHidden, readLine } from "../../input.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatAge, formatTable, formatTime } from "../../output/mod.ts";

/** Maximum size of a password from standard input, in bytes. */
const MAX_PASSWORD_BYTES = 16_384;

type LoginOptions = ClientOptions & { username?: string; passwordStdin?: true; json?: true };

/**
 * Runs `hypercore login [REGISTRY]`. Stores credentials for an image registry in the cluster, so that all nodes can pull from it.
 */
export async function login(registry = "", options: LoginOptions, io: Io): Promise<number> {
  const credentials = await readCredentials(options, io);
  const api = connectApi(options, io);
  const answer = await api.client(SecretService).login({ registry, ...credentials })
    .catch(api.failure(`Cannot log in to registry "${registry || "docker.io"}"`));
  await io.out(options.json ? `${JSON.stringify({ registry: answer.registry })}\n` : `${answer.registry}\n`);
  await printDone(`Saved the credentials for ${answer.registry} in the cluster.`, io, options);
  return exitCode.ok;
}

/** Runs `hypercore login --list`. Prints the image registries with stored credentials. */
export async function loginList(options: LoginOptions, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const { registries } = await api.client(SecretService).list({})
    .catch(api.failure("Cannot list registries"));
  if (options.json) {
    const list = registries.map(({ registry, username, changedAtMs }) => ({
      registry,
      username,
      changedAt: formatTime(changedAtMs),
    }));
    await io.out(`${JSON.stringify(list, null, 2)}\n`);
  } else {
    await io.out(formatTable(
      ["REGISTRY", "USER", "CHANGED"],
      registries.map(({ registry, username, changedAtMs }) => [
        registry,
        username,
        formatAge(Date.now() - Number(changedAtMs)),
      ]),
    ));
  }
  return exitCode.ok;
}

/** Runs `hypercore logout [REGISTRY]`. Removes the credentials for an image registry. */
export async function logout(registry = "", options: LoginOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const answer = await api.client(SecretService).logout({ registry })
    .catch(api.failure(`Cannot log out of registry "${registry || "docker.io"}"`));
  await io.out(options.json ? `${JSON.stringify({ registry: answer.registry })}\n` : `${answer.registry}\n`);
  await printDone(`Removed the credentials for ${answer.registry} from the cluster.`, io, options);
}

/** Reads the user name and password as Docker does: from options, standard input or the terminal. */
async function readCredentials(
  { username, passwordStdin }: LoginOptions,
  io: Io,
): Promise<{ username: string; password: string }> {
  if (passwordStdin) {
    if (username === undefined) throw new UsageError("--password-stdin needs --username");
    const input = await readAll(io, { what: "the password", maxBytes: MAX_PASSWORD_BYTES });
    const password = withoutLineEnd(decodeText(input));
    if (password.includes(UNDECODED)) throw new UsageError(`the password ${UNDECODED_REASON}`);
    return { username, password };
  }
  if (!io.stdinIsTerminal) {
    throw new UsageError("standard input is not a terminal: give --username and --password-stdin");
  }
  return {
    username: username ?? await readLine("Username: ", io),
    password: await readHidden("Password: ", io),
  };
}
