import { randomBytes } from "node:crypto";
import { posix } from "node:path";
import type { OffsiteTarget } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { MAX_CREDENTIAL_BYTES } from "./limits.ts";

/**
 * An offsite target: a restic repository outside the cluster, with its address, credentials and recovery key.
 */
export type Target = Omit<OffsiteTarget, "$typeName" | "$unknown">;

/** The kind of an offsite target and, for SFTP, the server's address. */
export type TargetAddress =
  | { kind: "folder" | "s3" | "rest" }
  | { kind: "sftp"; user: string; host: string; port: number };

/**
 * The environment variables that the credentials of each kind of target may set. Other variables could make
 * restic run a program.
 */
const CREDENTIALS: Record<TargetAddress["kind"], readonly string[]> = {
  folder: [],
  s3: ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"],
  rest: ["RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD"],
  sftp: [],
};
const USER = String.raw`(?<user>\w[\w.-]*)`;
const HOST = String.raw`(?<host>[A-Za-z0-9][\w.-]*|\[[0-9A-Fa-f:]+\])`;
const PORT = String.raw`(?::(?<port>[0-9]{1,5}))?`;
const FORMS = [
  ["s3", new RegExp(`^s3:(?:https?://)?${HOST}${PORT}/[^/@?# ][^@?# ]*$`)],
  ["rest", new RegExp(`^rest:https?://${HOST}${PORT}(?:/[^@?# ]*)?$`)],
  ["sftp", new RegExp(`^sftp://${USER}@${HOST}${PORT}/[^?#]+$`)],
  ["sftp", new RegExp(`^sftp:${USER}@${HOST}:.+$`)],
] as const;
const MAX_URL_LENGTH = 1_024;
/** Crockford's Base32, which avoids letters that look like digits. */
const KEY_ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const KEY_CHARACTERS = 32;

/**
 * Parses the address of an offsite backup repository (the target) in restic's notation. Throws `invalid`
 * without quoting the address, because it may contain a password.
 */
export function parseTargetAddress(url: string): TargetAddress {
  if (url.length <= MAX_URL_LENGTH && !/\p{Cc}/u.test(url)) {
    if (posix.isAbsolute(url)) return { kind: "folder" };
    for (const [kind, form] of FORMS) {
      const { user, host, port = "22" } = form.exec(url)?.groups ?? {};
      if (host === undefined || Number(port) > 65_535) continue;
      return kind === "sftp"
        ? { kind, user, host: host.replace(/[[\]]/g, ""), port: Number(port) }
        : { kind };
    }
  }
  const reason = /\/\/[^/]*:.*@|^(s3|rest):.*@/.test(url)
    ? "its address must not contain credentials; give them with --credentials or --ssh-key"
    : "it must be /DIR, s3:https://HOST/BUCKET, sftp:USER@HOST:/DIR or rest:https://HOST/PATH";
  throw cannot("use the target", "invalid", reason);
}

/** Checks that a target has the credentials that its kind needs, and no others. Throws `invalid`. */
export function checkTarget(
  { url, credentials, sshKey }: Pick<Target, "url" | "credentials" | "sshKey">,
): void {
  const { kind } = parseTargetAddress(url);
  const refuse = (reason: string) => targetError("invalid", { url, reason });
  const allowed = CREDENTIALS[kind];
  if (Object.keys(credentials).some((name) => !allowed.includes(name))) {
    throw refuse(
      allowed.length === 0 ? "it takes no --credentials" : `--credentials may set only ${allowed.join(", ")}`,
    );
  }
  const values = Object.values(credentials).join("");
  if (/\p{Cc}/u.test(values)) throw refuse("its credentials have a control character");
  if (values.length + sshKey.length > MAX_CREDENTIAL_BYTES) {
    throw refuse(`its credentials have more than ${MAX_CREDENTIAL_BYTES} bytes`);
  }
  if (kind === "s3" && !(credentials.AWS_ACCESS_KEY_ID && credentials.AWS_SECRET_ACCESS_KEY)) {
    throw refuse("it needs --credentials FILE with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
  }
  if (kind === "sftp" && !sshKey.includes("PRIVATE KEY-----")) {
    throw refuse("it needs --ssh-key FILE with a private key");
  }
  if (kind !== "sftp" && sshKey !== "") throw refuse("only SFTP takes --ssh-key");
}

/** Returns a new recovery key with 160 random bits, in groups of four characters. */
export function newRecoveryKey(): string {
  const characters = Array.from(
    randomBytes(KEY_CHARACTERS),
    (byte) => KEY_ALPHABET[byte % KEY_ALPHABET.length],
  );
  return characters.join("").match(/.{4}/g)!.join("-");
}

export function targetError(
  code: RuntimeError["code"],
  { url, reason, cause }: { url: string; reason: string; cause?: unknown },
): RuntimeError {
  return cannot(`use target "${url}"`, code, reason, { cause, tag: "offsite-target" });
}
