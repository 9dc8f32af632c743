/**
 * Highest bcrypt cost that is accepted. Each step doubles the time for which an attacker's guess occupies the
 * password thread.
 */
export const MAX_BCRYPT_COST = 14;

const BCRYPT = /^\$2[aby]\$(\d\d)\$[./A-Za-z0-9]{53}$/;
const MD5 = /^\$(apr1|1)\$[./A-Za-z0-9]{1,8}\$[./A-Za-z0-9]{22}$/;
const SHA1 = /^\{SHA\}[+/A-Za-z0-9]{27}=$/;

/** Validates a line of an htpasswd file, `NAME:HASH`. Throws an Error with the reason, which never contains the line. */
export function checkUser(line: string): void {
  const [, hash = ""] = /^[^:\p{Cc}]{1,255}:(.*)$/u.exec(line) ?? [];
  const cost = Number(BCRYPT.exec(hash)?.[1] ?? NaN);
  if (cost < 4 || cost > MAX_BCRYPT_COST) {
    throw new Error(`the cost of bcrypt must be 4 to ${MAX_BCRYPT_COST}`);
  }
  if ([BCRYPT, MD5, SHA1].some((format) => format.test(hash))) return;
  throw new Error(
    "a user is NAME:HASH with a hash of bcrypt, apr1 or SHA-1, as from `htpasswd -nB NAME`; in a Compose file, write each $ as $$",
  );
}

/**
 * Reports whether a password, with one character per byte, matches a hash. This blocks the thread, with
 * bcrypt for up to several seconds.
 */
export async function verifyPassword(password: string, hash: string): Promise<boolean> {
  const [{ createHash, timingSafeEqual }, { Buffer }] = [
    await import("node:crypto"),
    await import("node:buffer"),
  ];
  const bytes = Buffer.from(password, "latin1");
  if (BCRYPT.test(hash)) return (await import("bcryptjs")).compareSync(bytes.toString(), hash);
  // The package's types declare an ES module, but it exports the function itself.
  const md5 = (await import("apache-md5")).default as unknown as (password: string, salt: string) => string;
  const actual = MD5.test(hash)
    ? md5(password, hash)
    : `{SHA}${createHash("sha1").update(bytes).digest("base64")}`;
  return actual.length === hash.length && timingSafeEqual(Buffer.from(actual), Buffer.from(hash));
}
