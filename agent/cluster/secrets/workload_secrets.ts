import type { RamFile } from "../../../runtime/engine.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { secretKey, secretNameOf, type SecretSources } from "../../spec/secrets.ts";
import type { StoredRecord } from "../records/core/record.ts";
import type { Records } from "../records/records.ts";
import { stampOf } from "./secret_stamps.ts";

/** Maximum time to wait for a secret or file content that this node has not received yet, in milliseconds. */
const ARRIVAL_MS = 2_000;
/**
 * Maximum size of a secret in an environment variable, in bytes: the kernel's limit for a variable, minus a
 * reserve for the variable's name. Spawning a workload with a larger secret is rejected.
 */
export const MAX_SECRET_ENV_BYTES = 131_072 - 512;

/** Decrypted values for one start of a workload. They must not be stored or logged. */
export interface OpenedSecrets {
  files: RamFile[];
  /** Environment variables as `KEY=value`. */
  env: string[];
  /** Identifies the values of the secrets; see {@linkcode stampOf}. */
  secretsStamp?: string;
}

/** Decrypts the secrets and file contents of workloads that this node starts. */
export class WorkloadSecrets {
  readonly #joined = Promise.withResolvers<Pick<Records, "get" | "open" | "listen">>();

  /** Provides the cluster's records, which contain the secrets. Until this call, workloads with secrets wait to start. */
  join(records: Pick<Records, "get" | "open" | "listen">): void {
    this.#joined.resolve(records);
  }

  /** Checks that all secrets and file contents of a workload exist. Throws `invalid` if one does not. */
  async check(sources: SecretSources, signal?: AbortSignal): Promise<void> {
    for (const key of keysOf(sources)) await this.#find(key, signal);
  }

  /**
   * Decrypts the current values of a workload's secrets and file contents. Throws `invalid` if a secret or file content does not
   * exist, or if a value is not valid in an environment variable.
   */
  async open(sources: SecretSources, signal?: AbortSignal): Promise<OpenedSecrets> {
    const opened: OpenedSecrets = { files: [], env: [] };
    if (keysOf(sources).length === 0) return opened;
    const secrets: StoredRecord[] = [];
    const read = async (key: string) => {
      const record = await this.#find(key, signal);
      if (secretNameOf(key) !== undefined) secrets.push(record);
      return new Uint8Array((await this.#joined.promise).open(record));
    };
    for (const { record, ...file } of sources.files) {
      opened.files.push({ ...file, data: await read(record) });
    }
    for (const [variable, name] of Object.entries(sources.secretEnv)) {
      opened.env.push(`${variable}=${textOf(await read(secretKey(name)), { variable, name })}`);
    }
    return secrets.length === 0 ? opened : { ...opened, secretsStamp: stampOf(secrets) };
  }

  /**
   * Returns a record. If this node has not received the record yet, waits for it. Throws `invalid` after {@linkcode ARRIVAL_MS}.
   */
  async #find(key: string, signal?: AbortSignal): Promise<StoredRecord> {
    const records = await untilAborted(this.#joined.promise, signal);
    const present = records.get(key);
    if (present !== undefined) return present;
    const arrived = Promise.withResolvers<StoredRecord>();
    const end = new AbortController();
    const stop = records.listen(key, (record) => {
      if (record.key === key && record.value !== undefined) arrived.resolve(record);
    });
    try {
      const timeout = sleep(ARRIVAL_MS, end.signal);
      const record = await untilAborted(Promise.race([arrived.promise, timeout]), signal);
      if (record !== undefined) return record;
    } finally {
      stop();
      end.abort();
    }
    const name = secretNameOf(key);
    const reason = name === undefined
      ? `its file "${key}" does not exist`
      : `there is no secret "${name}" (${commandLine`hypercore secret set ${name}`})`;
    throw cannot("start the workload", "invalid", reason);
  }
}

function keysOf({ files, secretEnv }: SecretSources): string[] {
  return [...files.map(({ record }) => record), ...Object.values(secretEnv).map(secretKey)];
}

/**
 * Decodes a secret's value for use in an environment variable. Throws `invalid` if the value is not suitable. The error message
 * does not contain the value.
 */
function textOf(value: Uint8Array, { variable, name }: { variable: string; name: string }): string {
  const refuse = (reason: string): never => {
    throw cannot(`set variable "${variable}" to secret "${name}"`, "invalid", reason);
  };
  if (value.length > MAX_SECRET_ENV_BYTES) refuse(`it has more than ${MAX_SECRET_ENV_BYTES} bytes`);
  if (value.includes(0)) refuse("it contains a NUL character");
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(value);
  } catch {
    return refuse("it is not UTF-8 text; mount it as a file instead");
  }
}
