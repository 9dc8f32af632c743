/** A lint rule that finds shell commands into which code puts a value without `commandLine`. It takes a name in capitals for a constant. */

/** Stands for an interpolated value in the text of a string. */
const VALUE = "\ufffc";

/** Programs that a message or a script may name. After a quotation mark, every program is recognized. */
const PROGRAMS = [
  "apt apt-get cat cd chattr chgrp chmod chown cp ctr curl df diff dig dnf docker du e2fsck firewall-cmd fsck",
  "fuser git ip6tables iptables journalctl kill ln losetup ls lsof mkdir modprobe mv podman rm rmdir",
  "rsync scp sed setfacl ssh ssh-keygen sudo sysctl systemctl tar touch ufw umount usermod",
].join(" ").replaceAll(" ", "|");

/** The rest of a command: up to a quotation mark, the end of the line, or the punctuation of the sentence around it. */
const REST = String.raw`(?: \.(?= )|(?![,;:.]( |$|\\n)|\\[n"\x60]| \(| && )[^"\x60)\n])*`;

const COMMAND = new RegExp(
  [
    String.raw`(?<![\w./-])(sudo )?hypercore (?=[a-z${VALUE}-])${REST}`,
    String
      .raw`(?<=^ *|\\n *|["'\x60(]|: |&& |\| |\brun )(${PROGRAMS}) (?!&& |exited |failed |has |is )${REST}`,
    String.raw`(?<=(?<![\w${VALUE}])"|\\\x60)[a-z][\w.-]* ${REST}`,
    // An option that the user is to add to a command. Arguments of the programs that we start have the form --name=value.
    String
      .raw`((?<![\w-])--(?!no-)[a-z][a-z-]*|(?<=[Aa]dd |[Pp]ass | ")-[a-z]) [^\s"\x60,;]*${VALUE}(?:[\w/=:.-]*${VALUE}|[/=]\w+)*`,
  ].join("|"),
  "g",
);

/** Files whose options are input for iptables and conntrack, which no shell reads. */
const WRITES_RULES = /runtime\/network\/(?!firewall\/advice)/;

/** A piece of source code, or an interpolated value. */
interface Piece {
  text: string;
  range: Deno.lint.Range;
}

/** A fault, with its position in the source. */
export interface UnquotedCommand {
  message: string;
  range: Deno.lint.Range;
}

/** Returns the commands in a source file whose values a shell could interpret, or would get quoted twice. Works only in `deno test`. */
export function unquotedCommands(path: string, source: string): UnquotedCommand[] {
  if (!mayHaveCommands(source)) return [];
  return Deno.lint.runPlugin({ name: "tidy", rules: { commands: { create } } }, path, source);
}

/** Searches the text roughly, because parsing all files would take several times as long. */
function mayHaveCommands(source: string): boolean {
  const text = source.replace(/^\s*(\/?\*|\/\/)(?!.*\*\/.).*/gm, "").replace(/["'`]\s*\+\s*["'`]/g, "")
    .replace(/\$?\{(?! )|["'`]\s*\+/g, VALUE);
  return source.includes("commandLine`") ||
    text.matchAll(COMMAND).some(([command]) => command.includes(VALUE));
}

function create(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  const source = context.sourceCode.text;
  const checkString = (node: Deno.lint.Node & { parent: Deno.lint.Node }) => {
    if (isConcatenation(node.parent) || node.parent.type === "TaggedTemplateExpression") return;
    // ShellCheck reads these scripts, whose values are constants.
    if (/\/\* (ba)?sh \*\/\s*$/.test(source.slice(Math.max(0, node.range[0] - 30), node.range[0]))) return;
    checkText(piecesOf(node, source));
  };
  const checkText = (pieces: readonly Piece[]) => {
    const text = pieces.map((piece) => piece.text).join("");
    if (!text.includes(VALUE)) return;
    for (const { 0: command, index } of text.matchAll(COMMAND)) {
      if (!command.includes(VALUE)) continue;
      const range: Deno.lint.Range = [
        rangeAt(pieces, index)[0],
        rangeAt(pieces, index + command.length - 1)[1],
      ];
      if (/^hypercore \$\{[^}]*version/i.test(source.slice(...range))) continue;
      if (command.startsWith("-") && WRITES_RULES.test(context.filename)) continue;
      context.report({ range, message: "build this command with commandLine" });
    }
  };
  return {
    TemplateLiteral: checkString,
    'BinaryExpression[operator="+"]': checkString,
    JSXElement: (node) => checkText(node.children.flatMap((child) => piecesOf(child, source))),
    'TaggedTemplateExpression[tag.name="commandLine"]': ({ quasi }: Deno.lint.TaggedTemplateExpression) => {
      for (const [at, value] of quasi.expressions.entries()) {
        const before = quasi.quasis.slice(0, at + 1).map(({ raw }) => raw).join("");
        if (isInQuotes(before)) context.report({ node: value, message: "put no quotes around a value" });
        if (/\.join\(" "\)|commandLine`|["`] ?--?[a-z-]+ |["`] -/.test(source.slice(...value.range))) {
          context.report({ node: value, message: "pass several words as a list" });
        }
      }
    },
  };
}

function isConcatenation(node: Deno.lint.Node): node is Deno.lint.BinaryExpression {
  return node.type === "BinaryExpression" && node.operator === "+";
}

/** Splits a string expression into its literal text, as the source spells it, and its values. */
function piecesOf(node: Deno.lint.Node, source: string): Piece[] {
  const literal = (start: number, end: number): Piece => ({
    text: source.slice(start, end),
    range: [start, end],
  });
  const [start, end] = node.range;
  if (isConcatenation(node)) return [...piecesOf(node.left, source), ...piecesOf(node.right, source)];
  if (node.type === "JSXText") return [literal(start, end)];
  if (node.type === "Literal" && typeof node.value === "string") return [literal(start + 1, end - 1)];
  if (node.type !== "TemplateLiteral") return [{ text: VALUE, range: node.range }];
  return node.quasis.flatMap(({ range }, at) => {
    const next = node.quasis[at + 1];
    if (next === undefined) return [literal(...range)];
    const value = literal(range[1], next.range[0]);
    const isConstant = /^\$\{\s*[A-Z_]+\s*\}$/.test(value.text);
    return [literal(...range), isConstant ? value : { ...value, text: VALUE }];
  });
}

/** Returns the source range of the character at an index of the joined pieces. */
function rangeAt([{ text, range }, ...rest]: readonly Piece[], index: number): Deno.lint.Range {
  if (index >= text.length) return rangeAt(rest, index - text.length);
  return text === VALUE ? range : [range[0] + index, range[0] + index + 1];
}

/** Reports whether a shell would be between quotes at the end of a text. Quoting begins anew in `$(`. */
function isInQuotes(text: string): boolean {
  const closers: string[] = [];
  for (const [sign] of text.matchAll(/\$\(|['")]/g)) {
    const awaited = closers.at(-1);
    if (sign === awaited) closers.pop();
    else if (awaited === "'" || sign === ")") continue;
    else if (sign === "$(") closers.push(")");
    else if (awaited !== '"') closers.push(sign);
  }
  return closers.at(-1) === "'" || closers.at(-1) === '"';
}
