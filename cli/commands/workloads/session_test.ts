import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { ExecStartFailureSchema } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type FakeApi } from "../../testing/fake_api.ts";
import { against } from "../../testing/against.ts";
import { runCli } from "../../testing/run_cli.ts";
import { DetachScanner, InputQueue, MAX_DETACH_KEYS, MAX_QUEUED_INPUTS, parseDetachKeys } from "./session.ts";

Deno.test("exec passes input, output and exit code", async () => {
  const workloads: FakeApi["workloads"] = {
    async *exec(requests) {
      for await (const { request } of requests) {
        if (request.case === "start") {
          yield { response: { case: "started", value: 7 } };
          yield {
            response: { case: "stderr", value: new TextEncoder().encode(request.value.args.join(" ")) },
          };
        }
        if (request.case === "stdin") yield { response: { case: "stdout", value: request.value } };
        if (request.case === "stdinClosed") yield { response: { case: "exitCode", value: 42 } };
      }
    },
  };
  const stdin = new Blob(["hello"]).stream();
  const result = await against({ workloads }, ["exec", "-i", "w", "cat", "-n", "--json"], { stdin });
  assert.deepEqual(result, { code: 42, out: "hello", err: "cat -n --json" });
  for (const words of [["w", "--", "ls", "--", "-l"], ["--id", "w", "--", "ls", "--", "-l"]]) {
    const input = { stdin: new Blob([]).stream() };
    assert.equal((await against({ workloads }, ["exec", "-i", ...words], input)).err, "ls -- -l");
  }
  for (const target of [["shop/db"], ["-T", "shop/db.1"], ["-T", "w"]]) {
    const input = { stdin: new Blob(["dump"]).stream() };
    assert.equal((await against({ workloads }, ["exec", ...target, "cat"], input)).out, "dump");
  }
});

Deno.test("exec fails with the reason if standard input cannot be read", async () => {
  const workloads: FakeApi["workloads"] = {
    async *exec(requests) {
      yield { response: { case: "started", value: 7 } };
      for await (const _ of requests);
    },
  };
  const stdin = new ReadableStream({ pull: () => Promise.reject(new Error("Bad file descriptor")) });
  const result = await against({ workloads }, ["exec", "-i", "w", "cat"], { stdin });
  assert.deepEqual(result, {
    code: 125,
    out: "",
    err: 'hypercore: Cannot run "cat" in "w": Bad file descriptor\n',
  });
});

Deno.test("exec exits with 127 or 126 if the program cannot run, 125 for other errors", async () => {
  const failing = (codes: number[]): FakeApi => ({
    workloads: {
      // deno-lint-ignore require-yield
      async *exec() {
        const details = codes.map((code) => ({ desc: ExecStartFailureSchema, value: { exitCode: code } }));
        throw new ConnectError("it cannot be run", Code.FailedPrecondition, undefined, details);
      },
    },
  });
  for (
    const [codes, expected] of [[[], 125], [[127], 127], [[126], 126], [[0], 125], [[300], 125]] as const
  ) {
    assert.equal((await against(failing([...codes]), ["exec", "w", "x"])).code, expected);
  }
  assert.equal((await runCli(["exec", "w"])).code, 125);
});

Deno.test("attach detaches on its keys and restores the terminal", async () => {
  const raw: boolean[] = [];
  const received: string[] = [];
  const workloads: FakeApi["workloads"] = {
    inspect: () => ({ workload: { id: "w", sourceRequest: { tty: true, stdin: true } } }),
    async *attach(requests) {
      yield { response: { case: "tty", value: true } };
      for await (const { request } of requests) {
        if (request.case === "stdin") received.push(new TextDecoder().decode(request.value));
        if (request.case === "detach") return;
      }
    },
  };
  const stdin = new ReadableStream<Uint8Array>({
    start(controller) {
      controller.enqueue(new TextEncoder().encode("ls\r"));
      controller.enqueue(new TextEncoder().encode("pwd\r\x10"));
      controller.enqueue(Uint8Array.of(0x11));
    },
  });
  const result = await against({ workloads }, ["attach", "w"], {
    stdin,
    terminal: true,
    onRaw: (on) => raw.push(on),
  });
  assert.equal(result.code, 0);
  assert.deepEqual(raw, [true, false]);
  assert.deepEqual(received, ["ls\r", "pwd\r"], "what was typed before the keys arrives");
});

Deno.test("exec without a terminal forwards signals", async () => {
  const workloads: FakeApi["workloads"] = {
    async *exec(requests) {
      for await (const { request } of requests) {
        if (request.case === "start") {
          yield { response: { case: "stdout", value: new TextEncoder().encode("up") } };
        }
        if (request.case === "signal") yield { response: { case: "exitCode", value: 128 + request.value } };
      }
    },
  };
  const raise = new Map<string, () => void>();
  const result = await against({ workloads }, ["exec", "w", "sleep", "9"], {
    onListen: (signal, listener) => raise.set(signal, listener),
    onOut: () => raise.get("SIGTERM")!(),
  });
  assert.equal(result.code, 143);
});

Deno.test("a second Ctrl-C ends exec, although the process has received and ignored the first", async () => {
  const received: number[] = [];
  const workloads: FakeApi["workloads"] = {
    async *exec(requests) {
      for await (const { request } of requests) {
        if (request.case === "signal") received.push(request.value);
        yield { response: { case: "stdout", value: new TextEncoder().encode("running") } };
        if (received.length > 1) yield { response: { case: "exitCode", value: 0 } };
      }
    },
  };
  const raise = new Map<string, () => void>();
  const result = await against({ workloads }, ["exec", "w", "sleep", "9"], {
    onListen: (signal, listener) => raise.set(signal, listener),
    onOut: () => raise.get("SIGINT")!(),
  });
  assert.deepEqual([result.code, received[0]], [130, 2]);
});

Deno.test("a repeated signal ends a session that cannot forward it", async () => {
  const workloads: FakeApi["workloads"] = {
    async *exec(_requests, { signal }) {
      yield { response: { case: "started", value: 1 } };
      yield { response: { case: "stdout", value: new TextEncoder().encode("up") } };
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
    },
  };
  const raise = new Map<string, () => void>();
  const endless = new ReadableStream<Uint8Array>({
    pull: (controller) => controller.enqueue(new Uint8Array(65_536)),
  });
  let repeat: ReturnType<typeof setInterval> | undefined;
  try {
    const result = await against({ workloads }, ["exec", "-i", "w", "sleep", "9"], {
      stdin: endless,
      onListen: (signal, listener) => raise.set(signal, listener),
      onOut() {
        // The process does not read its input, so the buffers of the connection fill up, and then a signal waits.
        repeat = setInterval(() => raise.get("SIGINT")!(), 10);
      },
    });
    assert.equal(result.code, 130);
  } finally {
    clearInterval(repeat);
  }
});

Deno.test("detach keys are found across chunks, partial matches are forwarded", () => {
  const keys = parseDetachKeys("ctrl-p,ctrl-q");
  assert.deepEqual(keys, [16, 17]);
  const scanner = new DetachScanner(keys);
  assert.deepEqual([...scanner.scan(Uint8Array.of(1, 16)).pass], [1]);
  assert.deepEqual([...scanner.scan(Uint8Array.of(2, 16, 16)).pass], [16, 2, 16]);
  assert.equal(scanner.scan(Uint8Array.of(17, 3)).detached, true);
  const repeated = new DetachScanner(parseDetachKeys("a,a,b"));
  const { pass, detached } = repeated.scan(new TextEncoder().encode("aaab"));
  assert.deepEqual([new TextDecoder().decode(pass), detached], ["a", true]);
  assert.deepEqual([...new DetachScanner([]).scan(Uint8Array.of(16, 17)).pass], [16, 17]);
  assert.throws(() => parseDetachKeys(Array(MAX_DETACH_KEYS + 1).fill("a").join(",")), /more than/);
});

Deno.test("the input queue applies backpressure", async () => {
  const queue = new InputQueue<number>();
  for (let item = 0; item < MAX_QUEUED_INPUTS; item++) assert.equal(await queue.push(item), true);
  let through = false;
  const waiting = queue.push(MAX_QUEUED_INPUTS).then((taken) => through = taken);
  await Promise.resolve();
  assert.equal(through, false);
  const iterator = queue[Symbol.asyncIterator]();
  assert.equal((await iterator.next()).value, 0);
  await waiting;
  assert.equal(through, true);
  queue.close();
  assert.equal(await queue.push(1), false);
  const rest: number[] = [];
  for await (const item of { [Symbol.asyncIterator]: () => iterator }) rest.push(item);
  assert.deepEqual(rest, Array.from({ length: MAX_QUEUED_INPUTS }, (_, index) => index + 1));
});

Deno.test("signals and window sizes pass a full input queue", async () => {
  const queue = new InputQueue<string>();
  for (let item = 0; item < MAX_QUEUED_INPUTS; item++) await queue.push("stdin");
  assert.equal(queue.urge("resize", "80x24"), false);
  assert.equal(queue.urge("SIGINT", "SIGINT"), false);
  assert.equal(queue.urge("resize", "100x30"), true);
  queue.close();
  assert.equal(queue.urge("SIGTERM", "SIGTERM"), false);
  const items = await Array.fromAsync(queue);
  assert.deepEqual(items.slice(0, 3), ["100x30", "SIGINT", "stdin"]);
  assert.equal(items.length, MAX_QUEUED_INPUTS + 2);
});
