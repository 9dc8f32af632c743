import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fileURLToPath } from "node:url";
import { randomBytes } from "../../tests/support/random.ts";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import { HELPER_PATH, INHERITED_PREFIX } from "../contract/helper.ts";
import type { ProcessSession } from "../engine.ts";
import { OutputQueue } from "../io/piped_process.ts";
import { type Command, encodeJson, HELPER_VERSION } from "./calls.ts";
import { DENO_ARGUMENTS } from "./copies.ts";
import { encodeFrame, type Frame, FrameDecoder, MAX_REQUEST_BYTES } from "./frames.ts";
import type { Helper } from "./helper.ts";
import type { HelperProcess } from "./steps.ts";

/** A session whose output a test provides. */
export type FakeSession = ProcessSession & { output: OutputQueue; isKilled: boolean };

/** Returns a session that passes its input to `write`, and ends when it is disposed. */
export function fakeSession(
  write: (data: Uint8Array) => Promise<void>,
  kill?: () => Promise<void>,
): FakeSession {
  const exited = Promise.withResolvers<number>();
  const unused = () => Promise.reject(new Error("a helper's session does not need this"));
  return {
    pid: 2,
    tty: false,
    output: new OutputQueue(),
    isKilled: false,
    exitCode: exited.promise,
    write,
    closeStdin: unused,
    resize: unused,
    kill: unused,
    async [Symbol.asyncDispose]() {
      this.isKilled = true;
      this.output.discard();
      await kill?.();
      exited.resolve(137);
    },
  };
}

/** Returns a helper that answers the greeting, and passes all other frames to `onFrame`. */
export function scriptedHelper(
  onFrame: (frame: Frame, session: FakeSession) => void | Promise<void>,
  kill?: () => Promise<void>,
): FakeSession {
  const decoder = new FrameDecoder(MAX_REQUEST_BYTES);
  const session = fakeSession(async (data) => {
    for (const frame of decoder.decode(data)) {
      if (frame.kind !== "hello") await onFrame(frame, session);
      else {
        const hello = encodeFrame({ ...frame, payload: encodeJson({ version: HELPER_VERSION }) });
        for (const data of [frame.payload, hello]) await session.output.push({ stream: "stdout", data });
      }
    }
  }, kill);
  return session;
}

/** The real program, which runs on this machine without a container. */
export class LocalProgram implements AsyncDisposable {
  /** The session that gets the program's output. */
  session: FakeSession | undefined;
  readonly #child: Deno.ChildProcess;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;
  readonly #reading: Promise<void>;

  /** `env` has the variables of the imaginary container. */
  constructor(env: readonly string[] = []) {
    const inherited = [`PATH=${Deno.env.get("PATH")}`, ...env].map((entry) =>
      (INHERITED_PREFIX + entry).split(/=(.*)/s, 2)
    );
    this.#child = new Deno.Command(Deno.execPath(), {
      args: [...DENO_ARGUMENTS, fileURLToPath(new URL("program/main.ts", import.meta.url))],
      env: Object.fromEntries(inherited),
      cwd: "/",
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    this.#input = this.#child.stdin.getWriter();
    this.#reading = this.#read();
  }

  write(data: Uint8Array): Promise<void> {
    return this.#input.write(data);
  }

  /** Returns a new session, as for the next agent. Its disposal stops the program. */
  open(): FakeSession {
    const isResumed = this.session !== undefined;
    this.session?.output.discard();
    const session = fakeSession((data) => this.write(data), () => this[Symbol.asyncDispose]());
    return this.session = Object.assign(session, { isResumed });
  }

  /** Closes the program's input, at which it kills the commands that do not run in the background, and exits. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.session?.output.discard();
    await this.#input.close().catch(() => {});
    await Promise.all([this.#reading, this.#child.status]);
  }

  async #read(): Promise<void> {
    for await (const data of this.#child.stdout) await this.session?.output.push({ stream: "stdout", data });
    this.session?.output.close();
  }
}

/** Returns a helper that answers the greeting itself, and starts the real program at the first call. */
export function lazyHelper(env: readonly string[]): ProcessSession {
  let program: LocalProgram | undefined;
  return scriptedHelper((frame, session) => {
    if (session.isKilled) return;
    program ??= Object.assign(new LocalProgram(env), { session });
    return program.write(encodeFrame(frame));
  }, async () => await program?.[Symbol.asyncDispose]());
}

/** Returns a signal that ends a hanging test. */
export function deadline(): AbortSignal {
  return AbortSignal.timeout(DEADLINE_MS);
}

/** Returns the rest of a process's output, and its exit. */
export async function outcome({ events }: HelperProcess) {
  const result = { stdout: "", stderr: "", exitCode: -1, isTimedOut: false };
  for await (const event of events) {
    if (event.type === "exit") return { ...result, exitCode: event.exitCode, isTimedOut: event.isTimedOut };
    result[event.type] += new TextDecoder().decode(event.data);
  }
  throw new Error("the events have ended without an exit");
}

/** Runs a shell script to its end. */
export async function runScript(helper: Helper, script: string, options: Partial<Command> = {}) {
  using process = await helper.start({ args: ["sh", "-c", script], ...options }, deadline());
  return await outcome(process);
}

export async function readWhole(helper: Helper, path: string): Promise<Buffer> {
  using file = await helper.readFile(path, { signal: deadline() });
  return Buffer.concat(await Array.fromAsync(file.chunks));
}

/** Checks commands, terminals and files in a real sandbox whose image has only BusyBox, and the variable GREETING=hi. */
export async function checkSandbox(helper: Helper): Promise<void> {
  assert.deepEqual(
    await runScript(helper, 'echo $GREETING $OWN $HOME "$DENO_DIR"; echo no >&2; exit 3', { env: ["OWN=1"] }),
    { stdout: "hi 1 / \n", stderr: "no\n", exitCode: 3, isTimedOut: false },
  );
  assert.equal((await runScript(helper, "busybox ls /proc/$$/fd; true")).stdout, "0\n1\n2\n");
  assert.equal((await runScript(helper, "busybox ls -A /dev/shm")).stdout, "");
  const terminal = { columns: 91, rows: 17 };
  assert.equal((await runScript(helper, "busybox stty size", { terminal })).stdout, "17 91\r\n");
  const data = randomBytes(3 << 20);
  await helper.writeFile("/tmp/file", { data: [data], signal: deadline() });
  assert.ok((await readWhole(helper, "/tmp/file")).equals(data));
  assert.match((await runScript(helper, `touch ${HELPER_PATH}/new`)).stderr, /Read-only/);
}

/** Checks that commands and new files get their user, in a real sandbox that runs as root and has no `user`. */
export async function checkUsers(helper: Helper): Promise<void> {
  const options = { user: "", signal: deadline() };
  const output = async (script: string, more: Partial<Command> = {}) =>
    (await runScript(helper, script, { user: "", ...more })).stdout;
  assert.equal(await output("id -u"), "0\n");
  await assert.rejects(output("true", { user: "user" }), /the image has no user "user"/);
  await output("echo user:x:1000:1001::/home/user:/bin/sh >>/etc/passwd; echo more:x:7:user >>/etc/group");
  const path = await helper.writeFile("~/a/file", { ...options, data: [], makesParents: true });
  assert.deepEqual([path, (await helper.stat("a", options)).owner], ["/home/user/a/file", "user"]);
  assert.equal(
    await output("echo $USER $HOME $PWD >>a/file; cat a/file >/dev/stdout"),
    "user /home/user /home/user\n",
  );
  assert.equal(
    await output("pwd >$(busybox tty)", { workingDirectory: "a", terminal: { columns: 9, rows: 9 } }),
    "/home/user/a\r\n",
  );
  assert.match(
    await output("cat /proc/self/status"),
    /^Uid:(\s1000){4}\nGid:(\s1001){4}\n.*^Groups:\s+(7 1001|1001 7) ?\n.*^CapPrm:\s0+\nCapEff:\s0+\n/ms,
  );
  assert.equal(await output("id -u; busybox id -g", { user: "root" }), "0\n0\n");
  await runScript(helper, "busybox mv /etc/passwd /etc/passwd.kept; busybox mkdir /etc/passwd");
  await assert.rejects(output("id -u"), /\/etc\/passwd is unreadable/);
  await runScript(helper, "busybox rmdir /etc/passwd");
  assert.equal(await output("id -u"), "0\n");
  await runScript(helper, "busybox mv /etc/passwd.kept /etc/passwd");
}

/** Checks that a helper is replaced after the sandbox has killed it, and after the sandbox has written to its pipe. */
export async function checkRecovery(helper: Helper): Promise<void> {
  const junk = "echo this is not a frame >/proc/$PPID/fd/1";
  for (const script of ["kill -9 $PPID", junk]) {
    await assert.rejects(runScript(helper, `${script}; sleep 1000`), { code: "unavailable" });
    assert.equal((await runScript(helper, "echo again")).stdout, "again\n");
  }
}
