import { cannot, type RuntimeError } from "../lib/errors.ts";

/** Maximum number of supplementary groups of a user; the kernel permits 65536. */
export const MAX_GROUPS = 1024;

/** The user of a process in an OCI runtime spec. */
export interface SpecUser {
  uid: number;
  gid: number;
  additionalGids: number[];
}

/** Contents of the image's /etc/passwd and /etc/group; empty if missing. */
export interface UserFiles {
  passwd: string;
  group: string;
}

/**
 * Resolves `user[:group]` to numeric ids, as Docker does. Each part is a name or a numeric id, and an empty text means root.
 * Numeric ids need not exist in the files. Throws `invalid`.
 *
 * Without a group, returns the user's primary group and all groups that list the user as a member. With a group, returns only that
 * group.
 *
 * The primary group is also a supplementary group. Otherwise, by dropping this group, a process could bypass file permissions that
 * exclude the group (CVE-2022-36109).
 */
export function resolveUser(text: string, files: UserFiles): SpecUser {
  const [userPart, givenGroup, ...more] = text.split(":");
  const groupPart = givenGroup || undefined;
  if (more.length > 0) throw invalid(text, "it is not user[:group]");
  const entry = findUser(userPart || "0", files.passwd);
  const uid = entry?.uid ?? parseId(userPart || "0");
  if (uid === undefined) throw invalid(text, `there is no user "${userPart}" in the image's /etc/passwd`);
  const groups = parseGroups(files.group);
  if (groupPart === undefined) {
    const member = entry
      ? groups.filter((group) => group.members.includes(entry.name)).map(({ gid }) => gid)
      : [];
    return {
      uid,
      gid: entry?.gid ?? 0,
      additionalGids: [...new Set([entry?.gid ?? 0, ...member])].slice(0, MAX_GROUPS),
    };
  }
  const gid = groups.find((group) => group.name === groupPart)?.gid ?? parseId(groupPart);
  if (gid === undefined) throw invalid(text, `there is no group "${groupPart}" in the image's /etc/group`);
  return { uid, gid, additionalGids: [gid] };
}

/**
 * Adds supplementary groups to a user, each by name or number. Throws `invalid` for a name that is not in the
 * image's /etc/group.
 */
export function withGroups(
  user: SpecUser,
  { groups, files }: { groups: readonly string[]; files: UserFiles },
): SpecUser {
  const known = parseGroups(files.group);
  const gids = groups.map((text) => {
    const gid = known.find(({ name }) => name === text)?.gid ?? parseId(text);
    if (gid !== undefined) return gid;
    throw cannot(`add group "${text}"`, "invalid", "the image's /etc/group lacks it; give its number");
  });
  return { ...user, additionalGids: [...new Set([...user.additionalGids, ...gids])] };
}

interface PasswdEntry {
  name: string;
  uid: number;
  gid: number;
}

/** Finds a user by name or, if there is none, by number. The name takes precedence, because a user may be called "1000". */
function findUser(wanted: string, passwd: string): PasswdEntry | undefined {
  const entries = passwd.split("\n").flatMap((line): PasswdEntry[] => {
    const [name, , uidText = "", gidText = ""] = line.trimEnd().split(":");
    const [uid, gid] = [parseId(uidText), parseId(gidText)];
    return name && uid !== undefined && gid !== undefined ? [{ name, uid, gid }] : [];
  });
  return entries.find((entry) => entry.name === wanted) ??
    entries.find((entry) => entry.uid === parseId(wanted));
}

function parseGroups(group: string): { name: string; gid: number; members: string[] }[] {
  return group.split("\n").flatMap((line) => {
    const [name, , gidText = "", members = ""] = line.trimEnd().split(":");
    const gid = parseId(gidText);
    return name && gid !== undefined ? [{ name, gid, members: members.split(",") }] : [];
  });
}

/** Parses a user or group id, 0 to 2^32 - 2. The kernel interprets 2^32 - 1 (-1 as a signed number) as "no change". */
function parseId(text: string): number | undefined {
  return /^\d{1,10}$/.test(text) && Number(text) < 0xffffffff ? Number(text) : undefined;
}

function invalid(text: string, reason: string): RuntimeError {
  return cannot(`use user "${text.slice(0, 64)}"`, "invalid", reason);
}
