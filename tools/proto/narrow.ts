/**
 * Narrows the types of fields in the generated files that are named as arguments. The wire format does not change.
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

function requireFields(code: string, message: string): string {
  return code.replace(
    /^ {2}(\w+)\?: (\w+) \| undefined;$/gm,
    (line, field, type) =>
      REQUIRED.has(`${message}.${field}`) ? `  ${field}: ${type};` : line,
  );
}

for (const path of Deno.args) {
  await Deno.writeTextFile(
    path,
    (await Deno.readTextFile(path)).replace(MESSAGE, requireFields),
  );
}
