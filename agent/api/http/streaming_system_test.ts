import assert from "node:assert/strict";
import { Hono } from "hono";
import { silentLog } from "../../../runtime/lib/log.ts";
import { writeCertificate } from "../../proxy/testing/certificate.ts";
import type { Bindings } from "./route.ts";
import { listenHttp } from "./server.ts";

/** Size of a response that exceeds the buffers of two sockets and a pipe, bytes. */
const AHEAD_BYTES = 32 << 20;
const PIECE = new Uint8Array(64 << 10);

Deno.test("a response is streamed", async () => {
  let next = Promise.withResolvers<void>();
  const encoder = new TextEncoder();
  const source = async function* () {
    yield encoder.encode("one\n");
    await next.promise;
    yield encoder.encode("two\n");
  };
  for await (const url of served(() => new Response(ReadableStream.from(source())))) {
    next = Promise.withResolvers();
    await using client = new Client(url);
    assert.equal(await client.read(), "one\n");
    next.resolve();
    assert.equal(await client.read(), "two\n");
    assert.equal(await client.read(), undefined);
  }
});

Deno.test("a streamed response respects backpressure and ends with its reader", async () => {
  let [made, read] = [0, 0];
  let isOverrun = false;
  let left = Promise.withResolvers<void>(), aborted = Promise.withResolvers<void>();
  const endless = (signal: AbortSignal) => {
    signal.addEventListener("abort", () => aborted.resolve());
    const pull = (controller: ReadableStreamDefaultController) => {
      made += PIECE.length;
      isOverrun = made - read > AHEAD_BYTES;
      if (isOverrun) controller.error(new Error("nobody waits for the reader"));
      else controller.enqueue(PIECE);
    };
    return new Response(new ReadableStream({ pull, cancel: () => left.resolve() }));
  };
  for await (const url of served(endless)) {
    [made, read, left, aborted] = [0, 0, Promise.withResolvers(), Promise.withResolvers()];
    {
      await using client = new Client(url);
      while (read < 2 * AHEAD_BYTES && !isOverrun) read += (await client.read())?.length ?? 0;
      assert(!isOverrun);
    }
    await Promise.all([left.promise, aborted.promise]);
  }
});

/** Yields the address of a server with this response, first without and then with TLS. */
async function* served(answer: (signal: AbortSignal) => Response): AsyncGenerator<string> {
  await using undo = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const app = new Hono<{ Bindings: Bindings }>().get("/", (c) => answer(c.env.signal));
  for (const tls of [undefined, await writeCertificate(dir, "n1")]) {
    const address = { host: "127.0.0.1", port: 0 };
    await using listener = await listenHttp(app, { address, tls, log: silentLog });
    yield `${tls ? "https" : "http"}://127.0.0.1:${listener.address.port}/`;
  }
}

/** curl, which stops reading when its output is not read. */
class Client implements AsyncDisposable {
  readonly #process;
  readonly #output;

  constructor(url: string) {
    const args = ["-s", "-k", "-N", "-m", "60", url];
    this.#process = new Deno.Command("curl", { args, stdout: "piped" }).spawn();
    this.#output = this.#process.stdout.pipeThrough(new TextDecoderStream()).getReader();
  }

  /** Returns the next output; undefined at the end. */
  async read(): Promise<string | undefined> {
    return (await this.#output.read()).value;
  }

  async [Symbol.asyncDispose]() {
    try {
      this.#process.kill("SIGKILL");
    } catch {
      // It has already ended.
    }
    await this.#output.cancel();
    await this.#process.status;
  }
}
