/// <reference lib="deno.worker" />
// Entry point of a worker thread: executes the calls of `handle.ts` on a `ProxyWorker`.

import { type HandshakeAnswer, WorkerHandshakes } from "../hop/handshake.ts";
import { ProxyWorker, type WorkerCall, type WorkerMessage } from "./proxy_worker.ts";

const post = (message: WorkerMessage) => self.postMessage(message);
const handshakes = new WorkerHandshakes(post);
let worker: ProxyWorker;

self.addEventListener("message", ({ data }: MessageEvent<WorkerCall | HandshakeAnswer>) => {
  if (data.type === "handshakeStep") return handshakes.receive(data);
  // An exception ends the thread, and the main thread starts another one.
  Promise.try(execute, data).then((result) => post({ type: "result", id: data.id, result }), reportError);
});

function execute(call: WorkerCall): unknown {
  if (call.type !== "start") return Reflect.apply(worker[call.type], worker, call.args);
  worker = new ProxyWorker(...call.args, { post, beginHandshake: handshakes.begin });
}
