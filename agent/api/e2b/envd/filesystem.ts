import { basename } from "node:path";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import {
  type ChangeSchema,
  type EntrySchema,
  EventType,
  Filesystem,
  FileType,
  type WatchRequest,
} from "../../../../proto/gen/e2b/filesystem_pb.ts";
import type { Change, Entry } from "../../../../runtime/sandbox/calls.ts";
import { type EnvdCall, methodsOf } from "./connect.ts";

/** The letters of `ls -l` for the types of files, by the top four bits of a mode. */
const TYPE_LETTERS = "?pc?d?b?-?l?s???";
const FILE_TYPES: Readonly<Record<string, FileType>> = {
  "-": FileType.FILE,
  d: FileType.DIRECTORY,
  l: FileType.SYMLINK,
};
/** The times that a Timestamp can have, in milliseconds since the epoch. */
const [MIN_TIME_MS, MAX_TIME_MS] = [Date.parse("0001-01-01"), Date.parse("9999-12-31")];

export const FILESYSTEM = methodsOf(Filesystem, {
  keepalive: { keepalive: {} },

  stat: async ({ path }, call) => ({ entry: entryOf(await call.steps.stat(path || ".", call)) }),

  makeDir: async ({ path }, call) => ({ entry: entryOf(await call.steps.makeDirectory(path, call)) }),

  move: async ({ source, destination }, call) => ({
    entry: entryOf(await call.steps.move(source, { ...call, destination })),
  }),

  remove: ({ path }, call) => call.steps.remove(path, call),

  async *listDir({ path, depth }, { steps, user, signal }) {
    for await (const entries of steps.listDirectory(path || ".", { depth: depth || 1, user, signal })) {
      yield { entries: entries.map(entryOf) };
    }
  },

  async *watchDir(request, call) {
    const batches = call.steps.watch(request.path || ".", watchOptions(request, call));
    await batches.next();
    yield { start: {} };
    for await (const changes of batches) yield* changes.map((change) => ({ filesystem: changeOf(change) }));
  },

  createWatcher: async (request, call) => ({
    watcherId: await call.steps.addWatcher(request.path || ".", watchOptions(request, call)),
  }),

  async *getWatcherEvents({ watcherId }, { steps, signal }) {
    for await (const changes of steps.pollWatcher(watcherId, signal)) yield { events: changes.map(changeOf) };
  },

  removeWatcher: ({ watcherId }, { steps, signal }) => steps.removeWatcher(watcherId, signal),
});

function watchOptions({ recursive, includeEntry }: WatchRequest, { user, signal }: EnvdCall) {
  return { isRecursive: recursive, hasEntries: includeEntry, user, signal };
}

function changeOf({ name, type, entry }: Change): MessageInitShape<typeof ChangeSchema> {
  return {
    name,
    type: EventType[type.toUpperCase() as Uppercase<typeof type>],
    entry: entry && entryOf(entry),
  };
}

function entryOf(entry: Entry): MessageInitShape<typeof EntrySchema> {
  const { path, mode, target, owner, group, metadata } = entry;
  const typeOf = (mode = 0): FileType | undefined => FILE_TYPES[TYPE_LETTERS[mode >> 12]];
  const rights = [..."rwxrwxrwx"].map((letter, at) => mode & (0o400 >> at) ? letter : "-");
  return {
    ...{ path, owner, group, metadata },
    name: basename(path) || "/",
    type: typeOf(target?.mode) ?? typeOf(mode),
    size: BigInt(entry.sizeBytes),
    mode: (target?.mode || mode) & 0o777,
    permissions: TYPE_LETTERS[mode >> 12] + rights.join(""),
    modifiedTime: timestampFromMs(Math.min(Math.max(entry.modifiedMs, MIN_TIME_MS), MAX_TIME_MS)),
    symlinkTarget: target?.path,
    isSymlink: target !== undefined,
  };
}
