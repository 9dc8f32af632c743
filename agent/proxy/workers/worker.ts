/// <reference lib="deno.worker" />
// Entry point of a worker thread: executes the calls of `handle.ts` on a `ProxyWorker`, or checks passwords for a `PasswordThread`.

import type { Verify } from "../rules/password_checks.ts";
import { verifyPassword } from "../rules/password_hash.ts";
import type { PasswordAnswer, PasswordQuestion } from "../rules/password_thread.ts";
import { ProxyWorker, type WorkerCall, type WorkerMessage } from "./proxy_worker.ts";
import { ownThread } from "./reply_timeout.ts";

type Received = WorkerCall | PasswordAnswer | PasswordQuestion;

const post = (message: WorkerMessage | PasswordAnswer) => self.postMessage(message);
let worker: ProxyWorker;
/** Ends the worker's pending check of a password. */
let onChecked: (isRight: boolean | undefined) => void;

const verify: Verify = (password, hash) =>
  new Promise((resolve) => {
    onChecked = resolve;
    post({ type: "password", password, hash });
  });

self.addEventListener("message", ({ data }: MessageEvent<Received>) => {
  if (data.type === "passwordChecked") return onChecked(data.isRight);
  if (data.type === "password") {
    const answer = (isRight: boolean) => post({ type: "passwordChecked", isRight });
    return void verifyPassword(data.password, data.hash).then(answer, reportError);
  }
  // An exception ends the thread, and the main thread starts another one.
  Promise.try(execute, data).then((result) => post({ type: "result", id: data.id, result }), reportError);
});

function execute(call: WorkerCall): unknown {
  if (call.type !== "start") return Reflect.apply(worker[call.type], worker, call.args);
  post({ type: "thread", directory: ownThread() });
  worker = new ProxyWorker(...call.args, { post, verify });
}
