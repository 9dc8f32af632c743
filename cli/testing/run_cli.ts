import { setImmediate } from "node:timers/promises";
import type { Io } from "../io.ts";
import { run } from "../mod.ts";

/** Result of a command line. */
export interface CliResult {
  code: number;
  out: string;
  err: string;
}

/** Data and callbacks of the fake {@linkcode Io} that {@linkcode runCli} uses. */
export interface CliWorld {
  env?: Record<string, string>;
  files?: Record<string, string>;
  cwd?: string;
  stdin?: ReadableStream<Uint8Array>;
  terminal?: boolean;
  /** Called when the command registers a signal listener. `raise` simulates the signal. */
  onListen?: (signal: Deno.Signal, raise: () => void) => void;
  onRaw?: (raw: boolean) => void;
  onOut?: (text: string) => void;
  onErr?: (text: string) => void;
  /**
   * Called before each API call to a local agent, if the command reads its API token from the fake `files`.
   */
  onCall?: () => void;
  portOwners?: Io["portOwners"];
}

/** Runs a command line in this process with a fake {@linkcode Io}, whose `sleep` does not wait. */
export async function runCli(args: readonly string[], world: CliWorld = {}): Promise<CliResult> {
  const decoder = new TextDecoder();
  const text = (data: string | Uint8Array) => typeof data === "string" ? data : decoder.decode(data);
  const result = { code: -1, out: "", err: "" };
  const terminal = world.terminal === true;
  const io: Io = {
    out(data) {
      result.out += text(data);
      world.onOut?.(text(data));
      return Promise.resolve();
    },
    err(data) {
      result.err += text(data);
      world.onErr?.(text(data));
      return Promise.resolve();
    },
    stdin: () => world.stdin ?? new ReadableStream({ start: (controller) => controller.close() }),
    stdinIsTerminal: terminal,
    stdoutIsTerminal: terminal,
    stderrIsTerminal: terminal,
    windowSize: () => terminal ? { columns: 100, rows: 30 } : undefined,
    setRaw: (raw) => world.onRaw?.(raw),
    env: (name) => world.env?.[name],
    environment: () => world.env ?? {},
    cwd: () => world.cwd ?? Deno.cwd(),
    onSignal(signal, listener) {
      world.onListen?.(signal, listener);
      return () => {};
    },
    sleep: (_ms, signal) => setImmediate(undefined, { signal }),
    readTextFile(path) {
      const file = world.files?.[path];
      if (file === undefined) throw new Deno.errors.NotFound(`no such file: ${path}`);
      return file;
    },
    isLocked() {
      world.onCall?.();
      return true;
    },
    portOwners: world.portOwners,
    writePrivateFile(path, text) {
      world.files = { ...world.files, [path]: text };
      return Promise.resolve();
    },
  };
  result.code = await run(args, io);
  return result;
}
