import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import type { Place } from "../calls.ts";
import { checked, libc } from "./system.ts";

const DEFAULT_USER = "user";
/** Numbers of system calls. The C library's functions would change all threads of the helper. */
const [SETGROUPS, SETRESUID, SETRESGID] = Deno.build.arch === "x86_64"
  ? [116n, 117n, 119n]
  : [159n, 147n, 149n];
const UNCHANGED = -1n;
const OWN = { uid: Deno.uid() ?? 0, gid: Deno.gid() ?? 0 };

export interface User {
  name: string;
  uid: number;
  gid: number;
  home: string;
}

/** Returns the user that a request names. Only a helper that runs as root serves other users than its own. */
export function findUser(name: string): User {
  const users = rows("/etc/passwd").filter(([, , uid, gid]) => /^\d+:\d+$/.test(`${uid}:${gid}`))
    .map(([name, , uid, gid, , home]) => ({ name, uid: Number(uid), gid: Number(gid), home: home || "/" }));
  const own = users.find(({ uid }) => uid === OWN.uid) ??
    { ...OWN, name: OWN.uid === 0 ? "root" : String(OWN.uid), home: Deno.env.get("HOME") ?? "/" };
  const user = [own, ...users].find((each) => each.name === (name || DEFAULT_USER));
  if (user !== undefined && (OWN.uid === 0 || user.uid === OWN.uid)) return user;
  if (name === "") return own;
  if (user === undefined) throw new RuntimeError("invalid", `the image has no user "${name.slice(0, 64)}"`);
  throw new RuntimeError("denied", `the pool runs as "${own.name}", who cannot become "${user.name}"`);
}

/** Returns the path that a request means, and the owner of new files if that is not the helper's user. */
export function locate({ path, user: name }: Place): { path: string; owner?: User } {
  if (name === undefined) return { path };
  const user = findUser(name);
  return { path: resolve(path, user), owner: user.uid === OWN.uid ? undefined : user };
}

/** Returns an absolute path without "." and "..". A relative path, and one with "~", begins at the user's home. */
export function resolve(path: string, { home }: User): string {
  const names: string[] = [];
  for (const name of (path.startsWith("/") ? path : `${home}/${path.replace(/^~(\/|$)/, "")}`).split("/")) {
    if (name === "..") names.pop();
    else if (name !== "" && name !== ".") names.push(name);
  }
  return `/${names.join("/")}`;
}

/**
 * Gives this thread the ids of a user until disposal, so that a child inherits them; posix_spawn(3) cannot set them.
 * The saved id stays root's, and the child loses it with all capabilities when it starts its program.
 */
export function become({ name, uid, gid }: User): Disposable | undefined {
  if (uid === OWN.uid) return undefined;
  const groups = rows("/etc/group").filter((row) => row[3]?.split(",").includes(name));
  const own = new Uint32Array(checked(libc.getgroups(0, null)));
  checked(libc.getgroups(own.length, own));
  using undo = new DisposableStack();
  setGroups(Uint32Array.from([gid, ...groups.map((row) => Number(row[2])).filter(Number.isInteger)]));
  undo.adopt(own, setGroups);
  for (const [call, id, ownId] of [[SETRESGID, gid, OWN.gid], [SETRESUID, uid, OWN.uid]] as const) {
    const set = (id: number) => void checked(libc.syscall(call, BigInt(id), BigInt(id), UNCHANGED));
    set(id);
    undo.adopt(ownId, set);
  }
  return undo.move();
}

/** Returns a function that names a user's or a group's id. */
export function namesIn(file: "/etc/passwd" | "/etc/group"): (id: number | null) => string {
  const names = new Map<number | null, string>(
    rows(file).reverse().map(([name, , id]) => [Number(id), name]),
  );
  return (id) => names.get(id)?.slice(0, 256) ?? String(id);
}

function setGroups(ids: Uint32Array<ArrayBuffer>): void {
  checked(libc.setgroups(SETGROUPS, BigInt(ids.length), ids));
}

function rows(file: string): string[][] {
  try {
    return Deno.readTextFileSync(file).split("\n").map((line) => line.split(":"));
  } catch (error) {
    // Without its users, a command would run as root, so only a missing file counts as empty.
    if (error instanceof Deno.errors.NotFound) return [];
    throw new RuntimeError("failed", `${file} is unreadable: ${reasonOf(error)}`);
  }
}
