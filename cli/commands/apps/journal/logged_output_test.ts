import assert from "node:assert/strict";
import { denoIo } from "../../../io.ts";
import { LoggedOutput } from "./logged_output.ts";

Deno.test("with a log, output neither waits for the terminal nor fails with it", async () => {
  const terminal = Promise.withResolvers<void>(), logged: number[] = [];
  const output = new LoggedOutput({ ...denoIo(), err: () => terminal.promise });
  output.logTo({ writeSync: (bytes) => logged.push(...bytes) });
  await output.io.err("stopping\n");
  await output.io.err("\x1b[32mstarted\x1b[0m\n");
  assert.equal(String.fromCharCode(...logged), "stopping\nstarted\n");
  terminal.reject(new Error("Input/output error"));
  await output.flushed;
});
