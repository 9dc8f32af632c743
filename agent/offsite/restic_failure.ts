import type { RuntimeError } from "../../runtime/lib/errors.ts";
import { MAX_TARGET_RETRIES } from "./limits.ts";
import { type Target, targetError } from "./target.ts";

/** SFTP has no code for a full disk: OpenSSH answers a write with the general one. */
const FULL =
  /no space left|quota|insufficient storage|storage ?full|minimum free|\(507\)|Write.*SSH_FX_FAILURE/i;
const MISSING = /does not exist|no such file|not found|\(404\)/i;
const RETRY = /^(.+?) returned error, retrying after [^:]+: /;
const MAX_REASON_LENGTH = 300;

/**
 * Returns the error for a failed restic process from its error output: `invalid` for a wrong key, `not-found` without a repository,
 * `conflict` for a lock, `exhausted` or `unavailable`.
 */
export function resticFailure(stderr: string, target: Target): RuntimeError {
  const { url } = target;
  const lines = withoutCredentials(stderr, target).split(/[\r\n]+/).map((line) => line.trim()).filter(
    Boolean,
  );
  const fail = (code: RuntimeError["code"], reason: string) =>
    targetError(code, { url, reason: reason.slice(0, MAX_REASON_LENGTH) });
  if (/wrong password or no key found/.test(stderr)) return fail("invalid", "the recovery key is wrong");
  const locked = lines.find((line) => line.includes("repository is already locked"));
  if (locked !== undefined) return fail("conflict", locked.slice(locked.indexOf("repository is")));
  const full = lines.find((line) => FULL.test(line));
  if (full !== undefined) {
    return fail("exhausted", `it is full (${full.replace(RETRY, "").replace(/^Fatal: /, "")})`);
  }
  if (/REMOTE HOST IDENTIFICATION HAS CHANGED/.test(stderr)) {
    return fail(
      "unavailable",
      'the key of its server has changed; "offsite set" with the target accepts the new one',
    );
  }
  const line = lines.findLast((each) => each.startsWith("subprocess ssh: ")) ??
    lines.find((each) => each.startsWith("Fatal: ")) ?? lines.findLast((each) => RETRY.test(each)) ??
    lines.at(0);
  const reason = line?.replace(/^(subprocess ssh|Fatal): /, "").replace(RETRY, "");
  const code = /Is there a repository at/.test(stderr) && MISSING.test(line ?? "")
    ? "not-found"
    : "unavailable";
  if (code === "not-found") return fail(code, `it has no repository (${reason})`);
  return fail(code, reason ?? "restic has ended without a message");
}

/** Reports whether the error output of a running restic process shows that further retries are in vain. */
export function isHopeless(stderr: string): boolean {
  const retries = new Map<string, number>();
  for (const line of stderr.split("\n")) {
    const request = RETRY.exec(line)?.[1];
    if (request === undefined) continue;
    retries.set(request, (retries.get(request) ?? 0) + 1);
    if (FULL.test(line) || retries.get(request)! > MAX_TARGET_RETRIES) return true;
  }
  return false;
}

/** Servers can repeat credentials in their errors, and restic repeats the address, which has those for REST. */
function withoutCredentials(text: string, { credentials, recoveryKey }: Target): string {
  const { AWS_DEFAULT_REGION: _, RESTIC_REST_USERNAME: __, ...secret } = credentials;
  return [...Object.values(secret), recoveryKey].filter(Boolean)
    .reduce((rest, value) => rest.replaceAll(value, "***"), text.replace(/:\/\/[^/@\s]*:[^/@\s]*@/g, "://"));
}
