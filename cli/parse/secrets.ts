import { checkFileTarget } from "../../agent/spec/mounts.ts";
import { isSecretName, SECRET_NAME_RULE, secretKey } from "../../agent/spec/secrets.ts";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import { parseInteger } from "./values.ts";

/** Directory of secrets in a workload, as in Docker. */
const SECRETS_DIR = "/run/secrets";
const MAX_ID = 0xfffffffe;

/** Secret that a workload receives as a file or as an environment variable. */
export type SecretOption =
  | { kind: "file"; record: string; target: string; uid: number; gid: number; mode: number }
  | { kind: "variable"; name: string; variable: string };

/**
 * Parses a value of `--secret`:
 *
 * - `NAME` or `NAME:/path` for a file. As in Docker, the prefix `source=` is allowed, and options may follow:
 *   `[,target=PATH][,uid=ID][,gid=ID][,mode=OCTAL]`.
 * - `NAME=VARIABLE` for an environment variable.
 */
export function parseSecret(text: string): SecretOption {
  const [first, ...options] = text.split(",");
  const head = first.replace(/^(?:source|src)=/, "");
  const [, name = "", separator, place = ""] = /^([^:=]*)(?:([:=])(.*))?$/s.exec(head) ?? [];
  if (!isSecretName(name)) {
    throw new Error(`"${printable(name)}" is not a valid secret name: ${SECRET_NAME_RULE}`);
  }
  if (separator === "=") {
    if (!/^[^\s=]+$/.test(place) || options.length > 0) {
      throw new Error(`"${printable(text)}" is not NAME=VARIABLE`);
    }
    return { kind: "variable", name, variable: place };
  }
  const file = { record: secretKey(name), target: `${SECRETS_DIR}/${name}`, uid: 0, gid: 0, mode: 0 };
  if (separator === ":") file.target = place;
  for (const option of options) {
    const [key, value = "", ...more] = option.split("=");
    if (more.length > 0) throw new Error(`"${printable(option)}" is not KEY=VALUE`);
    if (key === "target" || key === "dst" || key === "destination") {
      file.target = value.startsWith("/") ? value : `${SECRETS_DIR}/${value}`;
    } else if (key === "uid" || key === "gid") file[key] = parseInteger(value, 0, MAX_ID);
    else if (key === "mode" && /^0?[0-7]{1,3}$/.test(value)) file.mode = parseInt(value, 8);
    else throw new Error(`"${printable(option)}" is not one of target=PATH, uid=ID, gid=ID and mode=0440`);
  }
  checkFileTarget(file.target);
  return { kind: "file", ...file };
}

/** Converts secrets to fields of a spawn request. Throws {@linkcode UsageError} if a variable is given twice. */
export function secretFields(secrets: readonly SecretOption[] = []) {
  const secretEnv: Record<string, string> = {};
  for (const secret of secrets) {
    if (secret.kind === "file") continue;
    if (Object.hasOwn(secretEnv, secret.variable)) {
      throw new UsageError(`--secret: variable ${secret.variable} is given twice`);
    }
    secretEnv[secret.variable] = secret.name;
  }
  const files = secrets.flatMap((secret) => {
    if (secret.kind !== "file") return [];
    const { kind: _, ...file } = secret;
    return file;
  });
  return { files, secretEnv };
}
