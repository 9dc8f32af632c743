import { MAX_CREDENTIAL_BYTES } from "../../../agent/offsite/limits.ts";
import { parseTargetAddress, type Target } from "../../../agent/offsite/target.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { UsageError } from "../../exit.ts";
import { readAll, readHidden } from "../../input.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/printable.ts";

/** Flags that name the files with the secrets of a target. No secret is an argument, because other users can see those. */
export interface TargetFlags {
  credentials?: string;
  sshKey?: string;
  /** "-" for the terminal or standard input. */
  keyFile?: string;
}

/** Reads the secrets of a target. What is not given stays empty. Throws {@linkcode UsageError}, which repeats no secret. */
export async function readTarget(url: string | undefined, flags: TargetFlags, io: Io): Promise<Target> {
  try {
    if (url !== undefined) parseTargetAddress(url);
  } catch (error) {
    throw new UsageError(reasonOf(error));
  }
  const read = (flag: string, path: string | undefined) => {
    try {
      return path === undefined ? "" : io.readTextFile(path);
    } catch (cause) {
      throw new UsageError(`${flag}: cannot read "${printable(path!)}": ${reasonOf(cause)}`, { cause });
    }
  };
  const credentials = parseCredentials(read("--credentials", flags.credentials));
  const sshKey = read("--ssh-key", flags.sshKey);
  const recoveryKey = (flags.keyFile === "-" ? await askForKey(io) : read("--key-file", flags.keyFile))
    .trim();
  if (flags.keyFile !== undefined && !/^\P{Cc}+$/u.test(recoveryKey)) {
    throw new UsageError("the recovery key must be one line that is not empty; pass it with --key-file FILE");
  }
  return { url: url ?? "", credentials, sshKey, hostKey: "", recoveryKey };
}

/** Parses lines `NAME=VALUE`. Accepts `export` and quotes around the value, so that a shell can read the same file for restic. */
function parseCredentials(text: string): Record<string, string> {
  return Object.fromEntries(
    text.split("\n").flatMap((line, i) => {
      if (/^\s*(#|$)/.test(line)) return [];
      const [, name, , value] = /^(?:export +)?([A-Z_]+)=(["']?)(.*)\2$/.exec(line.trim()) ?? [];
      if (name === undefined) throw new UsageError(`--credentials: line ${i + 1} is not NAME=VALUE`);
      return [[name, value]];
    }),
  );
}

async function askForKey(io: Io): Promise<string> {
  if (io.stdinIsTerminal) return await readHidden("Recovery key: ", io);
  return new TextDecoder().decode(
    await readAll(io, { what: "the recovery key", maxBytes: MAX_CREDENTIAL_BYTES }),
  );
}
