import type { FileAccess } from "../files/file_access.ts";
import { RuntimeError } from "../lib/errors.ts";

/** Simulates the files of `MemoryEngine`'s containers. Stores archives by container id and path, without unpacking them. */
export class MemoryFiles implements FileAccess {
  readonly archives = new Map<string, string>();

  typeOf(id: string, path: string): Promise<"directory" | undefined> {
    return Promise.resolve(this.archives.has(`${id}${path}`) ? "directory" : undefined);
  }

  async *read(
    id: string,
    path: string,
    _options?: { signal?: AbortSignal },
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    const archive = await Promise.resolve(this.archives.get(`${id}${path}`));
    if (archive === undefined) {
      throw new RuntimeError("not-found", `Cannot read "${path}" of workload "${id}": it does not exist`);
    }
    yield new TextEncoder().encode(archive);
  }

  async write(id: string, path: string, { archive }: { archive: AsyncIterable<Uint8Array> }): Promise<void> {
    let text = "";
    for await (const data of archive) text += new TextDecoder().decode(data);
    this.archives.set(`${id}${path}`, text);
  }
}
