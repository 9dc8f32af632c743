import { ConnectError } from "@connectrpc/connect";
import type { MessageInitShape } from "@bufbuild/protobuf";
import {
  type ExecRequestSchema,
  ExecStartFailureSchema,
  WorkloadService,
} from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { detachKeysOf, runSession, type SessionInput, streamsOf } from "./session.ts";
import { readEnvironment } from "./environment.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { resolveName } from "../../current_project/mod.ts";

export interface ExecCommandOptions extends ClientOptions {
  id?: string;
  detach?: true;
  interactive?: true;
  tty?: boolean;
  env?: string[];
  user?: string;
  workdir?: string;
  detachKeys: string;
}

type ExecMessage = MessageInitShape<typeof ExecRequestSchema>;

/**
 * Runs `hypercore exec ID COMMAND…`. Exits with the command's exit code, with 125 to 127 if it was not started, or with 0 if
 * the user detaches.
 */
export async function exec(words: readonly string[], options: ExecCommandOptions, io: Io): Promise<number> {
  const id = requireId(options.id ?? await resolveName(words[0], { options, io }));
  // If `-T` is given, use the defaults for a Compose service even for a standalone workload. The flag comes
  // from Docker Compose, whose users expect standard input to be attached without `-i`.
  const isService = id.includes("/") || options.tty === false;
  const command = options.id === undefined ? words.slice(1) : words;
  const args = command[0] === "--" ? command.slice(1) : command; // The separator `--` before the command is optional, as for `spawn`.
  if (args.length === 0) throw new UsageError("which command? hypercore exec ID COMMAND [ARGUMENT…]");
  // As in Compose, -t does not force a terminal for a service. A terminal would garble output that is
  // redirected to a file, such as a database dump.
  const wanted = { stdin: options.interactive, tty: isService && options.tty ? undefined : options.tty };
  const { stdin, tty } = options.detach
    ? { stdin: false, tty: false }
    : streamsOf({ ...wanted, isService }, io);
  const detachKeys = detachKeysOf(options.detachKeys);
  const api = connectApi(options, io);
  const start: ExecMessage = {
    request: {
      case: "start",
      value: {
        id,
        args: [...args],
        env: await readEnvironment(options, io),
        workingDirectory: options.workdir ?? "",
        user: options.user ?? "",
        tty,
        stdin,
        detached: options.detach,
        window: tty ? io.windowSize() : undefined,
      },
    },
  };
  try {
    if (options.detach) {
      await Array.fromAsync(api.client(WorkloadService).exec(messages(start, []), { timeoutMs: 0 }));
      return exitCode.ok;
    }
    const end = await runSession({
      io,
      stdin,
      tty,
      proxySignals: true,
      endsAtSecondInterrupt: true,
      detachKeys,
      connect: (input, signal) => call(api, messages(start, input), io, signal),
    });
    return end.type === "exited" ? end.code : exitCode.ok;
  } catch (error) {
    throw apiError(`Cannot run "${args[0]}" in "${id}"`, api, error, failureCode(error));
  }
}

async function call(
  api: Api,
  input: AsyncIterable<ExecMessage>,
  io: Io,
  signal: AbortSignal,
): Promise<number | undefined> {
  for await (const { response } of api.client(WorkloadService).exec(input, { signal, timeoutMs: 0 })) {
    if (response.case === "stdout") await io.out(response.value);
    if (response.case === "stderr") await io.err(response.value);
    if (response.case === "exitCode") return response.value;
  }
}

async function* messages(
  start: ExecMessage,
  input: AsyncIterable<SessionInput> | Iterable<SessionInput>,
): AsyncGenerator<ExecMessage> {
  yield start;
  for await (const item of input) yield { request: item };
}

/**
 * Returns Docker's exit code for a command that was not started: 127 if it does not exist, 126 if it cannot be run, 125 for other
 * errors.
 */
export function failureCode(error: unknown): number {
  if (!(error instanceof ConnectError)) return exitCode.clientError;
  const code = error.findDetails(ExecStartFailureSchema)[0]?.exitCode;
  return code === 126 || code === 127 ? code : exitCode.clientError;
}
