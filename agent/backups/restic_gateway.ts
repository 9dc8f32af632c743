import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { FILE_TYPES, type FileName, parseFileName, type RepositoryFiles } from "./repository.ts";

const LIST_TYPE = "application/vnd.x.restic.rest.v2";
/** Codes of transient errors, after which restic may retry. */
const TRANSIENT: readonly RuntimeError["code"][] = ["unavailable", "timeout"];
/** Maximum duration of a series of transient errors, in milliseconds. After that, the errors count as permanent. */
const OUTAGE_MS = 30_000;
const STATUS: Partial<Record<RuntimeError["code"], number>> = {
  "not-found": 404,
  invalid: 400,
  exhausted: 507,
};

/** Options of {@linkcode ResticGateway}. */
export interface ResticGatewayOptions {
  files: RepositoryFiles;
  /** Called when restic requests a snapshot. The response is delayed until the returned promise resolves. */
  onSnapshotRead?: (name: string) => Promise<void>;
}

/**
 * Serves one repository to one restic process over HTTP on loopback, with restic's REST protocol. The path in the URL is secret,
 * because other users of the host can connect to loopback too.
 */
export class ResticGateway implements AsyncDisposable {
  /** Value of restic's option `--repo`. */
  readonly url: string;
  /** Ids of the snapshots that restic has written, in this order. */
  readonly snapshots: string[] = [];
  readonly #options: ResticGatewayOptions;
  readonly #path = `/${crypto.randomUUID()}/`;
  readonly #finished: Promise<void>;
  readonly #closing = new AbortController();
  readonly #broken = new AbortController();
  /** Monotonic time of the first error since the last successful request, in milliseconds; undefined if there was none. */
  #failingSinceMs: number | undefined;

  constructor(options: ResticGatewayOptions) {
    this.#options = options;
    const server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, signal: this.#closing.signal, onListen: () => {} },
      (request) => this.#respond(request),
    );
    this.url = `rest:http://127.0.0.1:${server.addr.port}${this.#path}`;
    // The server fails if it cannot accept a connection, for example without free file descriptors.
    this.#finished = server.finished.catch((error) => this.#broken.abort(error));
  }

  /**
   * Signal to stop the restic process, which would otherwise retry for 15 minutes. Aborts after a server failure, after a permanent
   * error of the repository, or after transient errors for {@linkcode OUTAGE_MS}.
   */
  get broken(): AbortSignal {
    return this.#broken.signal;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#finished;
  }

  async #respond(request: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(request.url);
    if (!pathname.startsWith(this.#path)) return new Response(null, { status: 404 });
    const path = pathname.slice(this.#path.length);
    try {
      // Creating a repository requires no action: its directories are created with the first files.
      if (path === "" && searchParams.has("create")) return new Response();
      const type = FILE_TYPES.find((each) => path === `${each}/`);
      if (type !== undefined) return await this.#list(type);
      const [kind, name = ""] = path.split("/");
      const response = await this.#file(request, parseFileName({ type: kind, name }));
      this.#failingSinceMs = undefined;
      return response;
    } catch (error) {
      const code = error instanceof RuntimeError ? error.code : "failed";
      const isLost = request.method === "GET" && /^(data|index|snapshots)\//.test(path);
      if (code !== "not-found" || isLost) this.#failed(code, error);
      return new Response(reasonOf(error), { status: STATUS[code] ?? 500 });
    }
  }

  #failed(code: RuntimeError["code"], error: unknown): void {
    const nowMs = performance.now();
    this.#failingSinceMs ??= nowMs;
    if (TRANSIENT.includes(code) && nowMs - this.#failingSinceMs < OUTAGE_MS) return;
    this.#broken.abort(error);
  }

  async #list(type: FileName["type"]): Promise<Response> {
    const files = await Array.fromAsync(this.#options.files.list(type), ({ name, size }) => ({ name, size }));
    return new Response(JSON.stringify(files), { headers: { "content-type": LIST_TYPE } });
  }

  async #file(request: Request, file: FileName): Promise<Response> {
    const { files, onSnapshotRead } = this.#options;
    const { signal } = request;
    switch (request.method) {
      case "HEAD": {
        for await (const each of files.list(file.type, signal)) {
          if (each.name !== file.name) continue;
          return new Response(null, { headers: { "content-length": String(each.size) } });
        }
        return new Response(null, { status: 404 });
      }
      case "GET": {
        if (file.type === "snapshots") await onSnapshotRead?.(file.name);
        const [, from, to] = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.get("range") ?? "") ?? [];
        const offset = Number(from ?? 0);
        const range = { offset, ...(to && { length: Number(to) - offset + 1 }) };
        const chunks = files.read(file, range, signal)[Symbol.asyncIterator]();
        // Reads the first chunk before responding, because the status is 404 if the file is missing.
        const first = await chunks.next();
        const body = first.done ? null : ReadableStream.from(startingWith(first.value, chunks));
        return new Response(body, { status: from === undefined ? 200 : 206 });
      }
      case "POST": {
        const size = Number(request.headers.get("content-length") ?? NaN);
        if (!Number.isSafeInteger(size)) return new Response(null, { status: 411 });
        await files.write({ ...file, size }, request.body ?? ReadableStream.from([]), signal);
        if (file.type === "snapshots") this.snapshots.push(file.name);
        return new Response();
      }
      case "DELETE":
        await files.remove(file, signal);
        return new Response();
      default:
        return new Response(null, { status: 405 });
    }
  }
}

async function* startingWith<T>(first: T, rest: AsyncIterator<T>): AsyncGenerator<T> {
  try {
    yield first;
    for (let next = await rest.next(); !next.done; next = await rest.next()) yield next.value;
  } finally {
    await rest.return?.();
  }
}
