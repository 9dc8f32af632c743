// Runs command lines of `hypercore` for `CliProcess`: reads requests from standard input and writes responses to standard
// output, each as a line of JSON. $HOSTED_BUNDLE is the directory of a bundle, or empty for the sources.
import { pathToFileURL } from "node:url";
import type { Io } from "../../../cli/io.ts";
import type * as Cli from "../../../cli/mod.ts";
import { runCommonJs } from "../../../runtime/deno/lazy_modules.ts";
import { nodeModule } from "../../../runtime/deno/modules.ts";
import type { CliRequest, CliResponse } from "./cli_process.ts";

const { denoIo, run } = await loadCli(Deno.env.get("HOSTED_BUNDLE"));

async function loadCli(bundle: string | undefined): Promise<typeof Cli> {
  // Deno would read all sources in advance if the specifier were a literal.
  if (!bundle) return await import(import.meta.resolve("../../../cli/mod.ts"));
  // A bundle looks for its files beside the main module.
  Object.defineProperty(Deno, "mainModule", { value: pathToFileURL(`${bundle}/main.js`).href });
  const { default: program } = await import(pathToFileURL(`${bundle}/agent.js`).href);
  return runCommonJs(program, nodeModule);
}

async function answer({ id, args, env }: CliRequest): Promise<void> {
  const decoder = { out: new TextDecoder(), err: new TextDecoder() };
  const text = { out: "", err: "" };
  const write = (stream: "out" | "err") => (data: string | Uint8Array) => {
    text[stream] += typeof data === "string" ? data : decoder[stream].decode(data, { stream: true });
    return Promise.resolve();
  };
  const connections: (() => void)[] = [];
  const io: Io = {
    ...denoIo(),
    out: write("out"),
    err: write("err"),
    stdin: () => new ReadableStream({ start: (controller) => controller.close() }),
    stdinIsTerminal: false,
    stdoutIsTerminal: false,
    stderrIsTerminal: false,
    env: (name) => env[name] ?? Deno.env.get(name),
    environment: () => ({ ...Deno.env.toObject(), ...env }),
    onSignal: () => () => {},
    onConnect: (close) => void connections.push(close),
  };
  const code = await run(args, io).catch((error) => {
    text.err += error.stack; // a programming error ends a process of its own with 1
    return 1;
  });
  for (const close of connections) close();
  const response: CliResponse = { id, code, ...text };
  Deno.stdout.writeSync(new TextEncoder().encode(`${JSON.stringify(response)}\n`));
}

// Calls that were still running when their command ended.
addEventListener("unhandledrejection", (event) => event.preventDefault());
let rest = "";
for await (const part of Deno.stdin.readable.pipeThrough(new TextDecoderStream())) {
  const lines = (rest + part).split("\n");
  rest = lines.pop()!;
  for (const line of lines) void answer(JSON.parse(line));
}
Deno.exit(0);
