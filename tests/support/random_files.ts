import assert from "node:assert/strict";

const PROGRAM = new URL("./random_files.py", import.meta.url).pathname;

/** Everything about a file that a copy must have. */
export interface FileFacts {
  /** Type and permissions, as `ls -l` shows them. */
  mode: string;
  owner: string;
  mtimeNs: string;
  /** Extended attributes, including ACLs and capabilities; values are hexadecimal. */
  attributes: Record<string, string>;
  inode: number;
  size: number;
  /** SHA-256 of a regular file, target of a symbolic link, or number of a device. */
  content: string;
  /** Start and end of each hole, bytes. */
  holes: [number, number][];
}

/** The files of a directory, by path. Paths are Latin-1 strings. */
export type Tree = Record<string, FileFacts>;

/** A program that changes the files of a directory at random. The same seed gives the same changes. Needs root. */
export class RandomFiles implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;
  readonly #output: ReadableStreamDefaultReader<string>;

  constructor(readonly path: string, seed: number) {
    const args = [PROGRAM, path, `${seed}`];
    this.#child = new Deno.Command("/usr/bin/python3", { args, stdin: "piped", stdout: "piped" }).spawn();
    this.#input = this.#child.stdin.getWriter();
    this.#output = this.#child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  }

  async change(count: number): Promise<void> {
    await this.#ask({ change: count });
  }

  /** Changes files in the background until the next call. */
  async keepChanging(): Promise<void> {
    await this.#ask({ continue: true });
  }

  async describe(path = this.path): Promise<Tree> {
    return await this.#ask({ describe: path }) as Tree;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#input.close().catch(() => {}); // the program has failed
    await this.#child.status;
    await this.#output.cancel();
  }

  async #ask(request: object): Promise<unknown> {
    await this.#input.write(new TextEncoder().encode(`${JSON.stringify(request)}\n`));
    let line = "";
    while (!line.endsWith("\n")) {
      const { done, value } = await this.#output.read();
      assert(!done, "random_files.py has ended");
      line += value;
    }
    return JSON.parse(line);
  }
}

/** Asserts that a copy has the same files and hard links as the original. It has all holes too, and more where zeros were written. */
export function assertSameTree(copy: Tree, original: Tree): void {
  const [actual, expected] = [comparable(copy), comparable(original)];
  const differences = [...new Set([...actual.keys(), ...expected.keys()])].flatMap((path) => {
    const name = JSON.stringify(path);
    if (actual.get(path) !== expected.get(path)) {
      return [`${name}\n  copy:     ${actual.get(path)}\n  original: ${expected.get(path)}`];
    }
    const { holes } = copy[path];
    const filled = original[path].holes.filter(([from, to]) => !holes.some(([a, b]) => a <= from && to <= b));
    return filled.length === 0 ? [] : [`${name} has the holes ${holes.join(" ")}, not ${filled.join(" ")}`];
  });
  assert(differences.length === 0, `The copy differs:\n${differences.slice(0, 5).join("\n")}`);
}

/** Returns a text for each file, without holes, and with the first of its names instead of its inode number. */
function comparable(tree: Tree): Map<string, string> {
  const names = Map.groupBy(Object.keys(tree), (path) => tree[path].inode);
  return new Map(
    Object.entries(tree).map(([path, { inode, holes: _, ...facts }]) => {
      return [path, JSON.stringify({ ...facts, sameAs: names.get(inode)![0] })];
    }),
  );
}
