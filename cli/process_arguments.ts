/** Pattern of a gossip key of 16, 24 or 32 bytes in base64. */
const KEY = "[A-Za-z0-9+/]{22}==|[A-Za-z0-9+/]{43}=|[A-Za-z0-9+/]{32}";
const WHOLE_KEY = new RegExp(`^(?:${KEY})$`);
/** Matches a join token or a gossip key before the `@` of an address to join. */
const JOIN_KEY = new RegExp(`(?:hcj_[A-Za-z0-9_-]{32}|${KEY})(?=@)`, "g");

/** Indexes of `arg_start` and `arg_end` in `/proc/PID/stat`, counted from the field after the program's name. */
const [ARG_START, ARG_END] = [45, 46];

/** Returns command-line arguments with each byte of a key or token replaced by `*`. */
export function maskSecrets(args: readonly string[]): string[] {
  return args.map((arg, i) => {
    if (isSecret(args[i - 1], arg) || (args.includes("keys") && WHOLE_KEY.test(arg))) return stars(arg);
    const [, flag, value] = /^(--\w+)=(.*)$/s.exec(arg) ?? [];
    if (isSecret(flag, value)) return `${flag}=${stars(value)}`;
    return arg.replace(JOIN_KEY, stars);
  });
}

/**
 * Masks keys and tokens in this process's arguments, which all local users can read in the process list.
 * Returns false if that failed. Idempotent.
 */
export function hideSecretArguments(args: readonly string[]): boolean {
  const masked = maskSecrets(args);
  if (masked.every((arg, i) => arg === args[i])) return true;
  try {
    const stat = Deno.readTextFileSync("/proc/self/stat");
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ").map(Number);
    const [start, end] = [fields[ARG_START], fields[ARG_END]];
    using memory = Deno.openSync("/proc/self/mem", { read: true, write: true });
    const present = new Uint8Array(end - start);
    memory.seekSync(start, Deno.SeekMode.Start);
    memory.readSync(present);
    const [given, wanted] = [encode(args), encode(masked)];
    const position = present.length - given.length;
    const isExpected = (byte: number, i: number) => byte === given[i] || byte === wanted[i];
    if (position < 0 || !present.subarray(position).every(isExpected)) return false;
    memory.seekSync(start + position, Deno.SeekMode.Start);
    return memory.writeSync(wanted) === given.length;
  } catch {
    return false; // /proc is missing, or /proc/self/mem is not writable.
  }
}

/** Reports whether the whole value of a flag is secret. `--encrypt @path` names a file. */
function isSecret(flag: string | undefined, value: string): boolean {
  return flag === "--token" || (flag === "--encrypt" && !value.startsWith("@"));
}

function stars(text: string): string {
  return "*".repeat(new TextEncoder().encode(text).length);
}

function encode(args: readonly string[]): Uint8Array {
  return new TextEncoder().encode(args.map((arg) => `${arg}\0`).join(""));
}
