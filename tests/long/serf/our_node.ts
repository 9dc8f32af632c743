import { Mutex } from "async-mutex";
import type { MemberView, NodeCommand, NodeOptions } from "../../interop/node.ts";

/** A Hypercore gossip node as a separate process, on loopback or in a network namespace. */
export class OurNode implements AsyncDisposable {
  readonly #process: Deno.ChildProcess;
  readonly #lines: AsyncGenerator<string>;
  readonly #writer: WritableStreamDefaultWriter<Uint8Array>;
  readonly #turn = new Mutex();
  #port = 0;

  private constructor(readonly name: string, process: Deno.ChildProcess) {
    this.#process = process;
    this.#lines = lines(process.stdout);
    this.#writer = process.stdin.getWriter();
  }

  /** Starts a node and waits until it runs and has joined. `netns` is the path of a namespace. */
  static async start(options: NodeOptions, netns?: string): Promise<OurNode> {
    const script = new URL("../../interop/node.ts", import.meta.url).pathname;
    const config = new URL("../../../deno.json", import.meta.url).pathname;
    const args = ["run", "-A", "--no-check", `--config=${config}`, script, JSON.stringify(options)];
    const stdio = { stdin: "piped", stdout: "piped", stderr: "inherit" } as const;
    const command = netns === undefined
      ? new Deno.Command(Deno.execPath(), { args, ...stdio })
      : new Deno.Command("nsenter", { args: [`--net=${netns}`, Deno.execPath(), ...args], ...stdio });
    const node = new OurNode(options.name, command.spawn());
    try {
      node.#port = JSON.parse(await node.#line()) as number;
    } catch (error) {
      await node.kill("SIGKILL");
      throw error;
    }
    return node;
  }

  /** Port that the node listens on. */
  get port(): number {
    return this.#port;
  }

  /** Sends a command to the node. Throws the node's error. */
  ask<T>(command: NodeCommand): Promise<T> {
    return this.#turn.runExclusive(async () => {
      await this.#writer.write(new TextEncoder().encode(`${JSON.stringify(command)}\n`));
      const { value, error } = JSON.parse(await this.#line()) as { value: T; error?: string };
      if (error !== undefined) throw new Error(error);
      return value;
    });
  }

  /** Returns all members as the node sees them. */
  async members(): Promise<Map<string, MemberView>> {
    return new Map(Object.entries(await this.ask<Record<string, MemberView>>({ do: "members" })));
  }

  /** Returns the status of a member as the node sees it; undefined if unknown. */
  async status(name: string): Promise<string | undefined> {
    return (await this.members()).get(name)?.status;
  }

  /** Ends the process with a signal and waits for it. */
  async kill(signal: Deno.Signal): Promise<void> {
    try {
      this.#process.kill(signal);
    } catch (error) {
      if (!(error instanceof TypeError)) throw error; // The process has already ended.
    }
    await this.#end();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kill("SIGKILL");
  }

  async #end(): Promise<void> {
    await this.#writer.close().catch(() => {});
    await this.#process.status;
    while (!(await this.#lines.next()).done);
  }

  async #line(): Promise<string> {
    const { done, value } = await this.#lines.next();
    if (done) throw new Error(`Cannot ask node "${this.name}": it has ended`);
    return value;
  }
}

async function* lines(stream: ReadableStream<Uint8Array>): AsyncGenerator<string> {
  let rest = "";
  for await (const text of stream.pipeThrough(new TextDecoderStream())) {
    const parts = (rest + text).split("\n");
    rest = parts.pop()!;
    yield* parts;
  }
}
