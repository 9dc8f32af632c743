import { CommandError, exitCode, UsageError } from "./exit.ts";
import type { Io } from "./io.ts";

/** Maximum length of a typed line, in bytes. */
const MAX_LINE_BYTES = 16_384;
const [CTRL_C, CTRL_D, BACKSPACE, DELETE, LINE_FEED, RETURN] = [3, 4, 8, 127, 10, 13];

/**
 * Reads standard input to its end. Throws {@linkcode UsageError} if it has more than `maxBytes`. `what` describes the input in the
 * error message.
 */
export async function readAll(
  io: Io,
  { what, maxBytes }: { what: string; maxBytes: number },
): Promise<Uint8Array<ArrayBuffer>> {
  const parts: Uint8Array[] = [];
  let size = 0;
  for await (const part of io.stdin()) {
    parts.push(part);
    size += part.length;
    if (size > maxBytes) throw new UsageError(`${what} is larger than ${maxBytes} bytes`);
  }
  return new Uint8Array(await new Blob(parts as BlobPart[]).arrayBuffer());
}

/**
 * Prints a question, and reads a line from the terminal without echoing it, for example a password. Throws
 * {@linkcode CommandError} for ctrl-c.
 */
export async function readHidden(question: string, io: Io): Promise<string> {
  io.setRaw(true);
  try {
    return await readLine(question, io);
  } finally {
    io.setRaw(false);
    await io.err("\n");
  }
}

/** Asks a question whose default answer is no. Throws {@linkcode CommandError} for ctrl-c. */
export async function isConfirmed(question: string, io: Io): Promise<boolean> {
  return /^y(es)?$/i.test((await readLine(`${question} [y/N] `, io)).trim());
}

/** Prints a question, and reads a line from the terminal. Throws {@linkcode CommandError} for ctrl-c. */
export async function readLine(question: string, io: Io): Promise<string> {
  await io.err(question);
  const typed: number[] = [];
  const input = io.stdin().getReader();
  try {
    for (;;) {
      const { value, done } = await input.read();
      for (const byte of value ?? [CTRL_D]) {
        if (byte === CTRL_C) throw new CommandError("interrupted", exitCode.interrupted);
        if (byte === LINE_FEED || byte === RETURN || byte === CTRL_D) return text(typed);
        if (byte === BACKSPACE || byte === DELETE) removeCharacter(typed);
        else typed.push(byte);
        if (typed.length > MAX_LINE_BYTES) {
          throw new UsageError(`more than ${MAX_LINE_BYTES} bytes were typed`);
        }
      }
      if (done) return text(typed);
    }
  } finally {
    input.releaseLock();
  }
}

function text(bytes: readonly number[]): string {
  return new TextDecoder().decode(new Uint8Array(bytes));
}

/** Removes the last UTF-8 character, which can have several bytes. */
function removeCharacter(bytes: number[]): void {
  while (((bytes.pop() ?? 0) & 0xc0) === 0x80);
}
