import { isSecretName, SECRET_NAME_RULE } from "../../../agent/spec/secrets.ts";
import { SecretService } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { MAX_SECRET_BYTES } from "../../../agent/cluster/secrets/secret_records.ts";
import { connectApi } from "../../client/mod.ts";
import { UsageError } from "../../exit.ts";
import { readAll, readHidden } from "../../input.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatAge, formatTable, formatTime, printable } from "../../output/mod.ts";

/** Matches a single line of text that ends with a line feed, as printed by `echo`. */
const LINE = /^[^\p{Cc}\ufffd]+\r?\n$/u;

/**
 * Runs `hypercore secret set NAME`. Reads the value from standard input or a file, never from an argument, because other users can
 * see the arguments of a process.
 */
export async function secretSet(
  name: string,
  options: ClientOptions & { fromFile?: string; json?: true },
  io: Io,
): Promise<void> {
  // Do not repeat the argument in the error message, because it may contain the secret's value.
  if (name.includes("=")) {
    throw new UsageError("give only the name: the value is read from standard input or --from-file");
  }
  if (!isSecretName(name)) {
    throw new UsageError(`"${printable(name)}" is not a valid secret name: ${SECRET_NAME_RULE}`);
  }
  const value = options.fromFile === undefined
    ? await readValue(name, io)
    : await readFile(options.fromFile, name);
  if (value.length === 0) throw new UsageError(`the value of "${name}" is empty`);
  const api = connectApi(options, io);
  await api.client(SecretService).set({ name, value }).catch(api.failure(`Cannot set secret "${name}"`));
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  await printDone(
    `Saved the secret "${name}". Workloads get this value at their next start, or with "hypercore up".`,
    io,
    options,
  );
}

/** Runs `hypercore secret list`. */
export async function secretList(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { secrets } = await api.client(SecretService).list({}).catch(api.failure("Cannot list secrets"));
  if (options.json) {
    const list = secrets.map(({ name, changedAtMs, usedBy }) => ({
      name,
      changedAt: formatTime(changedAtMs),
      usedBy,
    }));
    await io.out(`${JSON.stringify(list, null, 2)}\n`);
  } else {
    await io.out(formatTable(
      ["NAME", "CHANGED", "USED BY"],
      secrets.map(({ name, changedAtMs, usedBy }) => [
        name,
        formatAge(Date.now() - Number(changedAtMs)),
        usedBy.join(", "),
      ]),
    ));
  }
}

/** Runs `hypercore secret remove NAME`. */
export async function secretRemove(
  name: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  await api.client(SecretService).remove({ name })
    .catch(api.failure(`Cannot remove secret "${printable(name)}"`));
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  await printDone(`Removed the secret "${name}".`, io, options);
}

/**
 * Reads a secret's value from the terminal or standard input. If the input is a single line of text, removes its trailing line
 * feed, because `echo` and editors add one.
 */
export async function readValue(name: string, io: Io): Promise<Uint8Array> {
  if (io.stdinIsTerminal) return new TextEncoder().encode(await readHidden(`Value of ${name}: `, io));
  const value = await readAll(io, { what: "the value", maxBytes: MAX_SECRET_BYTES });
  const text = new TextDecoder().decode(value);
  return LINE.test(text) ? new TextEncoder().encode(text.replace(/\r?\n$/, "")) : value;
}

async function readFile(path: string, name: string): Promise<Uint8Array> {
  try {
    const { size } = await Deno.stat(path);
    if (size > MAX_SECRET_BYTES) throw new Error(`it is larger than ${MAX_SECRET_BYTES} bytes`);
    return await Deno.readFile(path);
  } catch (error) {
    const reason = (error as Error).message;
    throw new UsageError(`Cannot read the value of "${name}" from "${printable(path)}": ${reason}`, {
      cause: error,
    });
  }
}
