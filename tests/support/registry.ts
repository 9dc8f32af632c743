import type { TestHost } from "./host.ts";
import { blobsOf, type TestBlob, type TestImage, type TestIndex } from "./images.ts";
import { until } from "./until.ts";

/** Timeout of the registry's start on a busy machine, milliseconds. */
const START_TIMEOUT_MS = 60_000;

export interface TestRegistryOptions {
  auth?: { user: string; password: string };
}

/**
 * Starts Debian's docker-registry on a free loopback port with its own storage and plain HTTP. Dispose stops
 * it and removes the storage.
 *
 * @example
 * ```ts ignore
 * await using registry = await startRegistry();
 * const reference = await registry.push(busyboxImage(), "test/web:1");
 * ```
 */
export async function startRegistry(options: TestRegistryOptions = {}): Promise<TestRegistry> {
  const dir = await Deno.makeTempDir({ prefix: "hc-reg-" });
  try {
    if (options.auth) await writePasswordFile(`${dir}/htpasswd`, options.auth);
    const auth = options.auth ? { auth: { htpasswd: { realm: "test", path: `${dir}/htpasswd` } } } : {};
    // docker-registry reads YAML, of which JSON is a subset.
    await Deno.writeTextFile(
      `${dir}/config.yml`,
      JSON.stringify({
        version: "0.1",
        log: { level: "info", accesslog: { disabled: true } },
        storage: { filesystem: { rootdirectory: `${dir}/data` }, delete: { enabled: true } },
        http: { addr: "127.0.0.1:0", secret: "test" },
        ...auth,
      }).replace('"0.1"', "0.1"),
    );
    const process = new Deno.Command("docker-registry", {
      args: ["serve", `${dir}/config.yml`],
      stdin: "null",
      stdout: "null",
      stderr: "piped",
    }).spawn();
    const log = new RegistryLog(process.stderr);
    try {
      return new TestRegistry(dir, await log.address, options, { process, log });
    } catch (error) {
      await end(process, log);
      throw error;
    }
  } catch (error) {
    await Deno.remove(dir, { recursive: true });
    throw error;
  }
}

/** Another process of a registry; see {@linkcode TestRegistry.serveOn}. */
export interface ServedRegistry extends AsyncDisposable {
  /** Returns the digest of each blob that it has sent, once per response. */
  sentBlobs(): Promise<string[]>;
}

/** A running docker-registry; see {@linkcode startRegistry}. */
export class TestRegistry implements AsyncDisposable {
  constructor(
    readonly dir: string,
    /** Address and port of the registry, as in image references. */
    readonly host: string,
    readonly options: TestRegistryOptions,
    readonly parts: { process: Deno.ChildProcess; log: RegistryLog },
  ) {}

  /** Pushes an image or index as `repository:tag`. Returns its reference. */
  async push(image: TestImage | TestIndex, name: string): Promise<string> {
    const colon = name.lastIndexOf(":");
    const [repository, tag] = [name.slice(0, colon), name.slice(colon + 1)];
    const images = image.kind === "index" ? image.images : [image];
    for (const one of images) {
      for (const blob of blobsOf(one)) {
        if (blob !== one.manifest) await this.#pushBlob(repository, blob);
      }
      await this.#pushManifest(repository, one.manifest, one.manifest.digest);
    }
    await this.#pushManifest(repository, image.manifest, tag);
    return `${this.host}/${name}`;
  }

  /** Deletes an image's digest from a repository, as some registries do when its tag is overwritten. */
  async delete(image: TestImage | TestIndex, repository: string): Promise<void> {
    await this.#request("DELETE", `/v2/${repository}/manifests/${image.manifest.digest}`, 202);
  }

  /** Serves the same images also at `address` in a host's network, by a second process, until disposal. */
  async serveOn(host: Pick<TestHost, "spawn" | "runCommand">, address: string): Promise<ServedRegistry> {
    const config = `${this.dir}/${address}.yml`, log = `${this.dir}/${address}.log`;
    const text = await Deno.readTextFile(`${this.dir}/config.yml`);
    await Deno.writeTextFile(config, text.replace("127.0.0.1:0", address));
    const script = 'exec docker-registry serve "$0" 2>"$1"';
    const child = host.spawn("/bin/sh", ["-c", script, config, log], { stdin: "null", stdout: "null" });
    await until("the registry answers", async () => {
      const args = ["-s", `http://${address}/v2/`];
      return (await host.runCommand({ program: "curl", args, timeoutMs: START_TIMEOUT_MS })).stdout !== "";
    });
    return {
      async sentBlobs() {
        const request = /"response completed" .* http\.request\.method=GET .*\/blobs\/(sha256:[0-9a-f]+)/g;
        return Array.from((await Deno.readTextFile(log)).matchAll(request), ([, digest]) => digest);
      },
      async [Symbol.asyncDispose]() {
        child.kill("SIGKILL");
        await child.status;
      },
    };
  }

  async #pushBlob(repository: string, blob: TestBlob): Promise<void> {
    const start = await this.#request("POST", `/v2/${repository}/blobs/uploads/`, 202);
    const location = new URL(start.headers.get("location")!, `http://${this.host}`);
    location.searchParams.set("digest", blob.digest);
    await this.#request("PUT", location.pathname + location.search, 201, blob.bytes);
  }

  async #pushManifest(repository: string, manifest: TestBlob, target: string): Promise<void> {
    await this.#request(
      "PUT",
      `/v2/${repository}/manifests/${target}`,
      201,
      manifest.bytes,
      manifest.mediaType,
    );
  }

  async #request(
    method: string,
    path: string,
    expected: number,
    body?: Uint8Array<ArrayBuffer>,
    type = "application/octet-stream",
  ): Promise<Response> {
    const { auth } = this.options;
    const response = await fetch(`http://${this.host}${path}`, {
      method,
      body,
      headers: {
        ...(body ? { "content-type": type } : {}),
        ...(auth ? { authorization: `Basic ${btoa(`${auth.user}:${auth.password}`)}` } : {}),
      },
    });
    const text = await response.text();
    if (response.status !== expected) {
      throw new Error(`Cannot ${method} "${path}": status ${response.status}: ${text}`);
    }
    return response;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await end(this.parts.process, this.parts.log);
    await Deno.remove(this.dir, { recursive: true });
  }
}

async function end(process: Deno.ChildProcess, log: RegistryLog): Promise<void> {
  try {
    process.kill("SIGKILL");
  } catch (error) {
    // The process may have ended by itself.
    if (!(error instanceof TypeError || error instanceof Deno.errors.NotFound)) throw error;
  }
  await process.status;
  await log.ended;
}

/** Reads the registry's log continuously, so that the registry never blocks, and extracts its address. */
class RegistryLog {
  readonly address: Promise<string>;
  readonly ended: Promise<void>;

  constructor(stream: ReadableStream<Uint8Array>) {
    const { promise, resolve, reject } = Promise.withResolvers<string>();
    this.address = promise;
    this.ended = (async () => {
      const timer = setTimeout(
        () => reject(new Error(`Cannot start docker-registry: no address after ${START_TIMEOUT_MS} ms`)),
        START_TIMEOUT_MS,
      );
      let text = "";
      for await (const part of stream.pipeThrough(new TextDecoderStream())) {
        text = (text + part).slice(-4096);
        const address = /listening on (127\.0\.0\.1:\d+)\D/.exec(text);
        if (address) resolve(address[1]);
      }
      clearTimeout(timer);
      reject(new Error(`Cannot start docker-registry: ${text}`));
    })();
    // Prevents an unhandled rejection; the caller that awaits the address gets the error.
    this.address.catch(() => undefined);
  }
}

/** Creates a password file with bcrypt hashes, the only kind that docker-registry supports. */
async function writePasswordFile(file: string, auth: { user: string; password: string }): Promise<void> {
  const { stdout, success } = await new Deno.Command("htpasswd", {
    args: ["-Bbn", auth.user, auth.password],
    stderr: "null",
  }).output();
  if (!success) throw new Error("Cannot make a password file: htpasswd failed");
  await Deno.writeFile(file, stdout);
}
