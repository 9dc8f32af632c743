/** Watches directories with inotify(7). Unlike `Deno.watchFs`, that needs no thread, and a poll gets all changes so far. */

import { RuntimeError } from "../../lib/errors.ts";
import { type Call, type Change, encodeJson, MAX_ENTRIES, MAX_WATCHERS, type Watch } from "../calls.ts";
import { attempt, describer, join, requireDirectory, sendList, walk } from "./entries.ts";
import { DRAFT_NAME } from "./files.ts";
import { checked, cString, EPOLL_IN, libc, O_CLOEXEC, O_NONBLOCK, type Poller } from "./system.ts";
import { locate } from "./users.ts";

const MODIFY = 0x2, ATTRIB = 0x4, MOVED_FROM = 0x40, MOVED_TO = 0x80, CREATE = 0x100, DELETE = 0x200;
const DELETE_SELF = 0x400, MOVE_SELF = 0x800, OVERFLOW = 0x4000, IGNORED = 0x8000, IS_DIRECTORY = 1 << 30;
const TYPES: [mask: number, Change["type"]][] = [
  [CREATE | MOVED_TO, "create"],
  [MODIFY, "write"],
  [DELETE | DELETE_SELF, "remove"],
  [MOVED_FROM | MOVE_SELF, "rename"],
  [ATTRIB, "chmod"],
];
const MASK = TYPES.reduce((all, [mask]) => all | mask, 0);
/** Size of `struct inotify_event` without its name, in bytes. */
const EVENT_BYTES = 16;

const buffer = new Uint8Array(16 << 10);

export class Watchers {
  readonly #byId = new Map<string, Watcher>();

  constructor(private readonly poller: Poller) {}

  add(request: Watch): string {
    if (this.#byId.size >= MAX_WATCHERS) {
      throw new RuntimeError(
        "exhausted",
        `the sandbox has ${MAX_WATCHERS} watchers already; stop one of them`,
      );
    }
    const id = crypto.randomUUID();
    this.#byId.set(id, new Watcher({ ...request, path: locate(request).path }, this.poller));
    return id;
  }

  get(id: string): Watcher {
    const watcher = this.#byId.get(id);
    if (watcher === undefined) throw new RuntimeError("not-found", "it does not exist");
    return watcher;
  }

  remove(id: string): void {
    this.get(id).close();
    this.#byId.delete(id);
  }

  /** Sends changes until the call is closed. */
  async stream(request: Watch, call: Call): Promise<void> {
    const id = this.add(request), watcher = this.get(id);
    call.signal.addEventListener("abort", () => this.remove(id));
    await call.send("message", encodeJson({ items: [] }));
    for (await watcher.changed; !call.signal.aborted; await watcher.changed) await watcher.poll(call);
  }
}

class Watcher {
  #fd: number;
  /** The watched directories by their descriptors, as prefixes of relative names. */
  readonly #prefixes = new Map<number, string>();
  #changes: Change[] = [];
  #changed = Promise.withResolvers<void>();
  /** The latest draft of an upload that was renamed. */
  #draft?: { cookie: number; isNew: boolean };
  #error: unknown;

  constructor(private readonly watch: Watch, private readonly poller: Poller) {
    requireDirectory(watch.path);
    using undo = new DisposableStack();
    this.#fd = undo.adopt(checked(libc.inotify_init1(O_NONBLOCK | O_CLOEXEC)), libc.close);
    this.#addTree("", { isNew: false });
    undo.move();
    void this.#run();
  }

  /** Resolves once a poll has something to say. */
  get changed(): Promise<void> {
    return this.#changed.promise;
  }

  /** Sends the changes since the last poll. Throws if changes were lost. */
  async poll(call: Call): Promise<void> {
    while (this.#read());
    if (this.#error !== undefined) throw this.#error;
    const changes = this.#changes.splice(0), describe = this.watch.hasEntries ? describer() : undefined;
    this.#changed = Promise.withResolvers();
    const entryOf = ({ name, type }: Change) =>
      type === "remove" || type === "rename"
        ? undefined
        : attempt(() => describe?.(join(this.watch.path, name)));
    await sendList(call, changes.values().map((change) => ({ ...change, entry: entryOf(change) })));
  }

  close(error?: unknown): void {
    if (this.#fd < 0) return;
    this.poller.forget(this.#fd);
    libc.close(this.#fd);
    [this.#fd, this.#error, this.#changes] = [-1, error, []];
    this.#changed.resolve();
  }

  async #run(): Promise<void> {
    for (; this.#fd >= 0; this.#read()) await this.poller.wait(this.#fd, EPOLL_IN);
  }

  /** Takes a buffer of the kernel's events. Returns whether there were any. */
  #read(): boolean {
    const count = this.#fd < 0 ? 0 : libc.read(this.#fd, buffer, BigInt(buffer.length));
    try {
      for (let at = 0; at < count;) {
        const [descriptor, mask, cookie, length] = new Uint32Array(buffer.buffer, at, 4);
        const [name] = new TextDecoder().decode(buffer.subarray(at += EVENT_BYTES, at += length)).split("\0");
        this.#take({ descriptor, mask, cookie, name });
      }
    } catch (error) {
      this.close(error);
    }
    return count > 0;
  }

  #take(
    { descriptor, mask, cookie, name }: Record<"descriptor" | "mask" | "cookie", number> & { name: string },
  ) {
    if (mask & OVERFLOW) throw tooManyChanges();
    if (mask & IGNORED) this.#prefixes.delete(descriptor);
    const [prefix, type] = [this.#prefixes.get(descriptor), TYPES.find(([bits]) => bits & mask)?.[1]];
    // The parent of a subdirectory reports what happens to the subdirectory itself.
    if (prefix === undefined || type === undefined || (name === "" && prefix !== "")) return;
    const path = prefix + name || ".", draft = DRAFT_NAME.exec(name);
    // A client sees an upload as if the file had been written in place.
    if (draft !== null) {
      if (mask & MOVED_FROM) this.#draft = { cookie, isNew: draft[1] === "new" };
    } else if (mask & MOVED_TO && cookie === this.#draft?.cookie) {
      for (const type of (["create", "chmod", "write"] as const).slice(this.#draft.isNew ? 0 : 1)) {
        this.#add(path, type);
      }
    } else this.#add(path, type);
    if (!(mask & IS_DIRECTORY) || !this.watch.isRecursive) return;
    if (type === "create") this.#addTree(`${path}/`, { isNew: true });
    if (!(mask & MOVED_FROM)) return;
    for (const [each, below] of this.#prefixes) {
      if (below.startsWith(`${path}/`) && this.#prefixes.delete(each)) libc.inotify_rm_watch(this.#fd, each);
    }
  }

  #add(name: string, type: Change["type"]): void {
    if (this.#changes.push({ name, type }) > MAX_ENTRIES) throw tooManyChanges();
    this.#changed.resolve();
  }

  /** Watches a directory and its subdirectories. What a new directory contains already counts as created. */
  #addTree(prefix: string, { isNew }: { isNew: boolean }): void {
    const path = join(this.watch.path, prefix);
    try {
      this.#prefixes.set(checked(libc.inotify_add_watch(this.#fd, cString(path), MASK)), prefix);
      if (this.#prefixes.size > MAX_ENTRIES) {
        throw new RuntimeError("invalid", `it has over ${MAX_ENTRIES} directories; choose a subdirectory`);
      }
      for (const { name, isDirectory } of this.watch.isRecursive ? walk(path, 1) : []) {
        if (isNew && !DRAFT_NAME.test(name)) this.#add(prefix + name, "create");
        if (isDirectory) this.#addTree(`${prefix}${name}/`, { isNew });
      }
    } catch (error) {
      // A subdirectory may have vanished.
      if (prefix === "" || attempt(() => Deno.lstatSync(path).isDirectory)) throw error;
    }
  }
}

function tooManyChanges(): RuntimeError {
  return new RuntimeError("precondition", "changes were lost, because too many had piled up; watch it again");
}
