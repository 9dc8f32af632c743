/**
 * Narrows the types of fields in the generated files that are named as arguments. The wire format does not change.
 *
 * A string field becomes a union if a sentence of its comment begins with "One of". That sentence is the only list of the field's
 * values. Outside parentheses it names them in double quotes, by the word "empty", or as another field: `Message.field`.
 *
 * @module
 */

/**
 * Message fields that protobuf cannot require, and the code relies on. `decodeRevision` checks them in stored revisions, and
 * `checkApplication` in requests.
 */
const REQUIRED = new Set(["ServiceRelease.service", "Service.template"]);

/** Matches the type of a message in the output of protoc-gen-es. */
const MESSAGE = /^export type (\w+) = Message<[^]*?^};$/gm;
/** Matches a field of that type: its comment, its name in the .proto file, its name in TypeScript, and its type. */
const FIELD =
  /^ +\/\*\*\n((?: +\*.*\n)*?) +\* @generated from field: .* (\w+) = .*\n.*\n +(\w+)\??: (.*);$/gm;

const files = new Map(Deno.args.map((path) => [path, Deno.readTextFileSync(path)]));
/** The sentences that list values, by `Message.field`. */
const lists = new Map<string, string>();
for (const [code, message] of [...files.values()].join("").matchAll(MESSAGE)) {
  for (const [, comment, field, , type] of code.matchAll(FIELD)) {
    const text = comment.replace(/\s*^ +\*/gm, "").replace(/\([^)]*\)/g, "");
    const list = /One of (.*?)\.(\s|$)/.exec(text)?.[1];
    if (type === "string" && list !== undefined) lists.set(`${message}.${field}`, list);
  }
}
for (const [path, code] of files) {
  const narrowed = code.replace(MESSAGE, narrowFields);
  const module = `${"../".repeat(path.split("/gen/").at(-1)!.split("/").length)}newer_value.ts`;
  const header = narrowed.includes("| NewerValue") ? `import type { NewerValue } from "${module}";\n` : "";
  Deno.writeTextFileSync(path, narrowed.replace(/^(?=import )/m, header));
}

function narrowFields(code: string, message: string): string {
  return code.replace(FIELD, (whole, _comment, field: string, name: string, type: string) => {
    const key = `${message}.${field}`,
      declare = (type: string) => whole.replace(/\w.*$/, `${name}: ${type};`);
    if (REQUIRED.has(key)) return declare(type.replace(" | undefined", ""));
    return lists.has(key) ? declare([...new Set(valuesOf(key)), "NewerValue"].join(" | ")) : whole;
  });
}

/** Returns the values of a field as TypeScript literals. */
function valuesOf(key: string): string[] {
  const values = lists.get(key)?.match(/"[^"]*"|\bempty\b|`\w+\.\w+`/g);
  if (!values) throw new Error(`the comment of ${key} lists no values after "One of"`);
  return values.flatMap((value) =>
    value.startsWith("`") ? valuesOf(value.slice(1, -1)) : value === "empty" ? '""' : value
  );
}
