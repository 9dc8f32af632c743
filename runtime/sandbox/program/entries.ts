/** Describes and lists the entries of directories. */

import { RuntimeError } from "../../lib/errors.ts";
import { type Call, encodeJson, type Entry, MAX_ENTRIES, MAX_METADATA_BYTES } from "../calls.ts";
import { checked, cString, libc } from "./system.ts";
import { namesIn } from "./users.ts";

/** The extended attributes with this prefix are a file's metadata. Programs for E2B read and set them directly. */
const METADATA_PREFIX = "user.e2b.";
/** Size from which a part of a list is sent, in bytes. With one more item of the largest size, it fits into a frame. */
const BATCH_BYTES = 16 << 10;

const attributeNames = new Uint8Array(64 << 10), attributeValue = new Uint8Array(MAX_METADATA_BYTES);

/** Returns a function that describes an entry. It reads the names of users and groups once. */
export function describer(): (path: string) => Entry {
  const [userName, groupName] = [namesIn("/etc/passwd"), namesIn("/etc/group")];
  return (path) => {
    const { mode, size, uid, gid, mtime, isSymlink } = Deno.lstatSync(path);
    const target = !isSymlink ? undefined : {
      path: attempt(() => Deno.realPathSync(path)) ?? Deno.readLinkSync(path),
      mode: attempt(() => Deno.statSync(path).mode) ?? 0,
    };
    const [owner, group, modifiedMs] = [userName(uid), groupName(gid), mtime?.getTime() || 0];
    return {
      path,
      mode: mode ?? 0,
      sizeBytes: size,
      owner,
      group,
      modifiedMs,
      target,
      metadata: metadataOf(path),
    };
  };
}

/** Sends the entries of a directory. It finds all of them first, so that no error follows a part of the list. */
export function listDirectory(path: string, { depth, call }: { depth: number; call: Call }): Promise<void> {
  requireDirectory(path);
  const [found, describe] = [walk(path, depth), describer()];
  return sendList(call, found.values().map(({ name }) => attempt(() => describe(join(path, name)))));
}

/** Returns the relative names below a directory, without following links. Skips the content of unreadable subdirectories. */
export function walk(root: string, depth: number): Pick<Deno.DirEntry, "name" | "isDirectory">[] {
  const found: ReturnType<typeof walk> = [];
  let count = 0;
  const read = (path: string) => Iterator.from(Deno.readDirSync(path)).take(MAX_ENTRIES + 1).toArray();
  const visit = (prefix: string, entries: Deno.DirEntry[], level: number): void => {
    if ((count += entries.length) > MAX_ENTRIES) {
      throw new RuntimeError("invalid", `it has over ${MAX_ENTRIES} entries; choose a subdirectory`);
    }
    for (const entry of entries.sort((a, b) => a.name < b.name ? -1 : 1)) {
      const name = prefix + entry.name;
      found.push({ name, isDirectory: entry.isDirectory });
      if (!entry.isDirectory || level >= depth) continue;
      visit(`${name}/`, attempt(() => read(join(root, name))) ?? [], level + 1);
    }
  };
  visit("", read(root), 1);
  return found;
}

/** Sends the items that are not undefined, in as few messages as they need. */
export async function sendList(call: Call, items: Iterable<object | undefined>): Promise<void> {
  let [batch, bytes]: [object[], number] = [[], 0];
  for (const item of items) {
    if (item === undefined) continue;
    batch.push(item);
    if ((bytes += encodeJson(item).length) < BATCH_BYTES) continue;
    await call.send("message", encodeJson({ items: batch }));
    if (call.signal.aborted) return;
    [batch, bytes] = [[], 0];
  }
  if (batch.length > 0) await call.send("message", encodeJson({ items: batch }));
}

export function setMetadata(path: string, metadata: Record<string, string>): void {
  const attributes = Object.entries(metadata).map(([key, value]) =>
    [METADATA_PREFIX + key, value].map(cString)
  );
  const bytes = attributes.flat().reduce((sum, { length }) => sum + length - 1, 0);
  if (bytes > MAX_METADATA_BYTES || attributes.some(([name]) => name.length > 256)) {
    throw new RuntimeError("invalid", `its metadata may have ${MAX_METADATA_BYTES} bytes, and a key 246`);
  }
  for (const [name, value] of attributes) {
    checked(libc.lsetxattr(cString(path), name, value, BigInt(value.length - 1), 0));
  }
}

export function requireDirectory(path: string): void {
  if (!Deno.statSync(path).isDirectory) throw new RuntimeError("invalid", "it is not a directory");
}

export function join(directory: string, name: string): string {
  return directory === "/" ? `/${name}` : `${directory}/${name}`;
}

/** Returns undefined if `read` throws, as it does for an entry that has vanished. */
export function attempt<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** Leaves out the attributes that exceed the limit, which only a program in the sandbox can have set. */
function metadataOf(path: string): Record<string, string> {
  const text = (bytes: Uint8Array, length: number) =>
    new TextDecoder().decode(bytes.subarray(0, Math.max(0, length)));
  const names = text(
    attributeNames,
    libc.listxattr(cString(path), attributeNames, BigInt(attributeNames.length)),
  );
  let room = MAX_METADATA_BYTES;
  return Object.fromEntries(
    names.split("\0").filter((name) => name.startsWith(METADATA_PREFIX)).flatMap((name) => {
      const length = libc.getxattr(
        cString(path),
        cString(name),
        attributeValue,
        BigInt(attributeValue.length),
      );
      const fits = length >= 0 && (room -= name.length + length) >= 0;
      return fits ? [[name.slice(METADATA_PREFIX.length), text(attributeValue, length)]] : [];
    }),
  );
}
