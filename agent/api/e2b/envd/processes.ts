import type { MessageInitShape } from "@bufbuild/protobuf";
import {
  type Input,
  Process,
  type ProgressSchema,
  type Terminal,
} from "../../../../proto/gen/e2b/process_pb.ts";
import type { WindowSize } from "../../../../runtime/engine.ts";
import { cannot } from "../../../../runtime/lib/errors.ts";
import type { Command } from "../../../../runtime/sandbox/calls.ts";
import type { HelperProcess } from "../../../../runtime/sandbox/steps.ts";
import { methodsOf } from "./connect.ts";

export const PROCESSES = methodsOf(Process, {
  keepalive: { event: { keepalive: {} } },

  async *start({ process: program, pty, stdin = true }, { steps, user, timeoutMs, signal }) {
    const { cmd = "", args = [], envs = {}, cwd } = program ?? {};
    if (Object.keys(envs).some((name) => name.includes("="))) {
      throw cannot("run the command", "invalid", 'the name of a variable has a "="');
    }
    const command: Command = {
      args: [cmd, ...args],
      env: Object.entries(envs).map((entry) => entry.join("=")),
      workingDirectory: cwd,
      terminal: pty && windowOf(pty),
      isBackground: true,
      ...{ stdin, user, timeoutMs },
    };
    yield* progressOf(await steps.start(command, signal));
  },

  async *connect({ process }, { steps, signal }) {
    yield* progressOf(await steps.connect(process?.pid ?? 0, signal));
  },

  async list(_, { steps, signal }) {
    const processes = (await steps.list(signal)).map(
      ({ pid, args: [cmd, ...args], env = [], workingDirectory }) => {
        const envs = Object.fromEntries(env.map((entry) => `${entry}=`.split(/=(.*)=/s, 2)));
        return { pid, config: { cmd, args, envs, cwd: workingDirectory } };
      },
    );
    return { processes };
  },

  update: ({ process, pty }, { steps, signal }) =>
    steps.resize(process?.pid ?? 0, { window: windowOf(pty), signal }),

  sendInput: ({ process, input }, { steps, signal }) =>
    steps.writeInput(process?.pid ?? 0, { data: [bytesOf(input)], signal }),

  async streamInput(parts, { steps, signal }) {
    const pid = (await parts.next()).value?.start?.process?.pid ?? 0;
    async function* data(): AsyncGenerator<Uint8Array> {
      for await (const part of parts) {
        if (part.start) throw cannot(`write to process ${pid}`, "invalid", "a stream serves one process");
        yield bytesOf(part.data?.input);
      }
    }
    await steps.writeInput(pid, { data: data(), signal });
  },

  closeStdin: ({ process }, { steps, signal }) =>
    steps.writeInput(process?.pid ?? 0, { data: [], closes: true, signal }),

  sendSignal: ({ process, signal: signalNumber }, { steps, signal }) =>
    steps.kill(process?.pid ?? 0, { signalNumber, signal }),
});

async function* progressOf(started: HelperProcess): AsyncGenerator<MessageInitShape<typeof ProgressSchema>> {
  using process = started;
  yield { event: { start: { pid: process.pid } } };
  for await (const event of process.events) {
    if (event.type !== "exit") {
      yield {
        event: { data: { stream: { case: process.hasTerminal ? "pty" : event.type, value: event.data } } },
      };
      continue;
    }
    if (event.isTimedOut) throw cannot(`finish process ${process.pid}`, "timeout", "its time is up");
    const { exitCode } = event, status = `exit status ${exitCode}`;
    yield { event: { end: { exitCode, exited: true, status, error: exitCode === 0 ? undefined : status } } };
  }
}

function windowOf(terminal: Terminal | undefined): WindowSize {
  return { columns: terminal?.size?.cols ?? 0, rows: terminal?.size?.rows ?? 0 };
}

function bytesOf(input: Input | undefined): Uint8Array {
  return input?.stream.value ?? new Uint8Array();
}
