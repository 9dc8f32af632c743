/// <reference lib="deno.worker" />
// Entry point of a worker thread: executes the calls of `handle.ts` on a `ProxyWorker`, or checks passwords for a `PasswordThread`.

import { Link } from "../rpc/link.ts";
import { ownThread } from "../rpc/reply_timeout.ts";
import { parentTransport } from "../rpc/thread_transport.ts";
import { verifyPassword } from "../rules/password_hash.ts";
import { ProxyWorker, type SupervisorCalls, type WorkerSettings } from "./proxy_worker.ts";

const supervisor = new Link<SupervisorCalls>(parentTransport(self), serve);
let worker: ProxyWorker;

function serve(method: string, args: unknown[]): unknown {
  switch (method) {
    case "verify":
      return Reflect.apply(verifyPassword, undefined, args);
    case "start":
      worker = new ProxyWorker(args[0] as WorkerSettings, supervisor);
      return ownThread();
    default:
      return Reflect.apply(worker[method as keyof ProxyWorker], worker, args);
  }
}
