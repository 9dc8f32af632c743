/** A word that systemd takes as it is. */
const PLAIN = /^[\w/.,:=@+-]+$/;

/**
 * A path that systemd can run itself. It rejects a program whose path has quotes, backslashes or control characters, however they are
 * escaped, and treats `$` there differently than in arguments.
 */
const PROGRAM = /^[\p{L}\p{N} %_/.,:=@+-]+$/u;

/**
 * Returns the value of a unit's `ExecStart=` or `ExecStop=` that runs a program with exactly these arguments. It follows "Quoting" in
 * systemd.syntax(7) and "Command lines" in systemd.service(5).
 */
export function unitCommand(words: readonly string[]): string {
  const launcher = PROGRAM.test(words[0]) ? [] : ["/bin/sh", "-c", 'exec "$0" "$@"'];
  return [...launcher, ...words].map(unitWord).join(" ");
}

function unitWord(word: string): string {
  if (PLAIN.test(word)) return word;
  const escaped = word.replace(/[\\']/g, "\\$&").replace(/[%$]/g, "$&$&")
    .replace(/\p{Cc}/gu, (sign) => `\\u${sign.charCodeAt(0).toString(16).padStart(4, "0")}`);
  return `'${escaped}'`;
}
