import type { MessageInitShape } from "@bufbuild/protobuf";
import {
  type AttachRequestSchema,
  type AttachStartSchema,
  WorkloadService,
} from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { detachKeysOf, runSession, type SessionInput } from "./session.ts";
import { resolveName } from "../../current_project/mod.ts";

export interface AttachCommandOptions extends ClientOptions {
  id?: string;
  stdin: boolean;
  sigProxy: boolean;
  detachKeys: string;
  tail?: number;
}

type AttachMessage = MessageInitShape<typeof AttachRequestSchema>;
type AttachStart = MessageInitShape<typeof AttachStartSchema>;

/** Runs `hypercore attach ID`. Exits with the workload's exit code, or with 0 if the user detaches. */
export async function attach(
  given: string | undefined,
  options: AttachCommandOptions,
  io: Io,
): Promise<number> {
  const id = requireId(await resolveName(given ?? options.id, { options, io }));
  const detachKeys = detachKeysOf(options.detachKeys);
  const api = connectApi(options, io);
  try {
    // Find out whether the workload has a TTY and an open stdin, because the session must be set up
    // accordingly.
    const { workload } = await api.client(WorkloadService).inspect({ id });
    const tty = workload?.sourceRequest?.tty === true;
    const stdin = options.stdin && workload?.sourceRequest?.stdin === true;
    const window = tty ? io.windowSize() : undefined;
    const start = { id, stdin, window, tail: options.tail ?? 0 };
    const end = await runSession({
      io,
      stdin,
      tty,
      proxySignals: options.sigProxy,
      detachKeys,
      connect: (input, signal) => attachCall(api, { start, input }, io, signal),
    });
    return end.type === "exited" ? end.code : exitCode.ok;
  } catch (error) {
    throw apiError(`Cannot attach to "${id}"`, api, error, exitCode.clientError);
  }
}

/** Attaches to a workload. Returns the workload's exit code, or undefined after a detach. */
export async function attachCall(
  api: Api,
  { start, input }: { start: AttachStart; input: AsyncIterable<SessionInput> },
  io: Io,
  signal: AbortSignal,
): Promise<number | undefined> {
  for await (
    const { response } of api.client(WorkloadService).attach(messages(start, input), { signal, timeoutMs: 0 })
  ) {
    if (response.case === "output") await io.out(response.value);
    if (response.case === "errorOutput") await io.err(response.value);
    if (response.case === "exitCode") return response.value;
  }
}

async function* messages(
  start: AttachStart,
  input: AsyncIterable<SessionInput>,
): AsyncGenerator<AttachMessage> {
  yield { request: { case: "start", value: start } };
  for await (const item of input) yield { request: item };
}
