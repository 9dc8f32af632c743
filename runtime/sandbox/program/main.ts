/** The helper: the program inside a sandbox that serves the agent's calls on its standard streams. */

import { SpentBuffers } from "../../deno/spent_buffers.ts";
import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import { Call, decodeJson, encodeJson, HELPER_VERSION, type Request } from "../calls.ts";
import { encodeFrame, type Frame, FrameDecoder, MAX_REQUEST_BYTES } from "../frames.ts";
import { describer, listDirectory } from "./entries.ts";
import { diskSpace, makeDirectory, move, readFile, remove, writeFile } from "./files.ts";
import { Processes } from "./processes.ts";
import { Relay } from "./relay.ts";
import { checked, cString, libc, makePipe, Pipe, Poller, systemError } from "./system.ts";
import { locate } from "./users.ts";
import { Watchers } from "./watchers.ts";

const poller = new Poller();
const processes = new Processes(poller);
const relay = new Relay();
const watchers = new Watchers(poller);
const calls = new Map<number, Call>();
const spent = new SpentBuffers();
// The helper keeps both ends of the spare pipes, so that they outlive each agent.
const [[input], [, output]] = [makePipe(), makePipe()];

Deno.addSignalListener("SIGCHLD", () => processes.reap());
void poller.run();
await warmUp();
void listen(new Pipe(input, poller), new Pipe(output, poller));
await listen(new Pipe(0, poller), new Pipe(1, poller));
for (const callId of calls.keys()) close(callId);
Deno.exit(0);

async function listen(from: Pipe, to: Pipe): Promise<void> {
  const write = (frame: Frame): Promise<void> => {
    spent.add(frame.payload.length);
    return to.write(encodeFrame(frame));
  };
  const decoder = new FrameDecoder(MAX_REQUEST_BYTES);
  for await (const chunk of from.chunks(new Uint8Array(MAX_REQUEST_BYTES))) {
    spent.add(chunk.length);
    for (const frame of decoder.decode(chunk)) {
      if (frame.kind === "hello") {
        for (const callId of calls.keys()) close(callId);
        void to.write(frame.payload);
        void write({ ...frame, payload: encodeJson({ version: HELPER_VERSION, input, output }) });
      } else if (frame.kind === "open") {
        void serve(new Call(frame.callId, write), decodeJson(frame) as Request);
      } else if (frame.kind === "close") close(frame.callId);
      else calls.get(frame.callId)?.accept(frame);
    }
  }
}

/** Serves the common calls once for nobody. Compiling their code would otherwise triple the time of a client's first steps. */
async function warmUp(): Promise<void> {
  const path = `/dev/shm/.${crypto.randomUUID()}`;
  const requests: Request[] = [
    { method: "start", command: { args: [Deno.execPath(), "--version"] } },
    { method: "writeFile", path, user: "" },
    { method: "readFile", path },
  ];
  for (const request of requests) {
    const call = new Call(0, () => Promise.resolve());
    for (const kind of ["data", "end"] as const) call.accept({ kind, callId: 0, payload: Uint8Array.of(0) });
    await serve(call, request);
  }
  libc.unlink(cString(path));
}

function close(callId: number): void {
  calls.get(callId)?.discard(new RuntimeError("canceled", "canceled"));
  calls.delete(callId);
}

async function serve(call: Call, request: Request): Promise<void> {
  calls.set(call.id, call);
  const result = await handle(request, call).catch(failure);
  await call.send("end", encodeJson(result ?? {}));
  // A new agent may have given this id to another call.
  if (calls.get(call.id) === call) close(call.id);
}

async function handle(request: Request, call: Call): Promise<object | void> {
  switch (request.method) {
    case "start":
      return await processes.start(request.command, call);
    case "connect":
      return await processes.get(request.pid).follow(call);
    case "list":
      return await processes.list(call);
    case "relay":
      return relay.open(request.keys);
    case "kill":
      return void checked(processes.get(request.pid).kill(request.signalNumber));
    case "resize":
      return processes.get(request.pid).resize(request.window);
    case "writeInput":
      return await processes.get(request.pid).writeInput(call, request);
    case "readFile":
      return await readFile(locate(request).path, call);
    case "writeFile":
      return await writeFile(request, call);
    case "diskSpace":
      return diskSpace();
    case "stat":
      return describer()(locate(request).path);
    case "makeDirectory":
      return makeDirectory(request);
    case "move":
      return move(request);
    case "remove":
      return await remove(locate(request).path);
    case "listDirectory":
      return await listDirectory(locate(request).path, { depth: request.depth, call });
    case "watch":
      return await watchers.stream(request, call);
    case "addWatcher":
      return { id: watchers.add(request) };
    case "pollWatcher":
      return await watchers.get(request.id).poll(call);
    case "removeWatcher":
      return watchers.remove(request.id);
    default:
      throw new RuntimeError("precondition", "the sandbox is older than this feature; create a new one");
  }
}

/** Returns the result of a failed call. Deno's errors have their `errno` only in their text. */
function failure(error: unknown): object {
  const number = error instanceof RuntimeError ? undefined : /\(os error (\d+)\)/.exec(reasonOf(error))?.[1];
  const known = number === undefined ? error : systemError(Number(number));
  return { error: { code: known instanceof RuntimeError ? known.code : "failed", reason: reasonOf(known) } };
}
