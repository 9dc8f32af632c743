/**
 * Rewrites the bundle in a file so that it has protobuf's descriptors as JSON, for tools/build.sh.
 *
 * Generated code has each descriptor in binary form. To decode those, the library first describes descriptor.proto itself.
 * A short command would spend a fifth of its instructions on the two steps.
 */

import { fromBinary } from "@bufbuild/protobuf";
import { FileDescriptorProtoSchema } from "@bufbuild/protobuf/wkt";

/** The argument with which a generated file passes its descriptor to the library. */
const ENCODED = /(?<=\bfileDesc\()"([\w+/]+)"/g;
/** The expression in the library's `fileDesc` that decodes this argument. */
const DECODING = "fromBinary(FileDescriptorProtoSchema, base64Decode(b64))";
/** The statements that describe descriptor.proto. */
const BOOTSTRAP = [
  /^( *)(var )?file_google_protobuf_descriptor = \/\* @__PURE__ \*\/ boot\(\{$[^]*?^\1\}\);$/m,
  /^ *(var )?FileDescriptorProtoSchema = .*$/m,
];
/** A use of what these statements define, outside of a declaration. */
const USE = /^(?!var [\w$, ]+;$).*\b(file_google_protobuf_descriptor|FileDescriptorProtoSchema)\b/m;

/** Returns a bundle whose descriptors need no decoding. Throws if the library has changed, or if the program reads descriptors itself. */
export function withDecodedDescriptors(bundle: string): string {
  let code = replaceOne(bundle, DECODING, "JSON.parse(b64)");
  for (const statement of BOOTSTRAP) code = replaceOne(code, statement, "");
  const use = USE.exec(code)?.[0];
  if (use !== undefined) throw new Error(`Cannot decode the descriptors: the program needs ${use.trim()}`);
  const decoded = code.replace(ENCODED, (_, base64) => JSON.stringify(jsonOf(base64)));
  if (/\bfileDesc\((?!"\{|b64,)/.test(decoded)) {
    throw new Error("Cannot decode the descriptors: a call of fileDesc has an unknown form");
  }
  return decoded;
}

function replaceOne(code: string, pattern: string | RegExp, replacement: string): string {
  const replaced = code.replace(pattern, replacement);
  if (replaced === code) throw new Error(`Cannot decode the descriptors: the bundle lacks ${pattern}`);
  return replaced;
}

/** The library reads the type's name only of the file itself, so the nested messages omit theirs. */
function jsonOf(base64: string): string {
  const file = fromBinary(FileDescriptorProtoSchema, Uint8Array.fromBase64(base64));
  return JSON.stringify(
    file,
    (key, value) => key === "$typeName" && value !== file.$typeName ? undefined : value,
  );
}

if (import.meta.main) {
  const [path] = Deno.args;
  await Deno.writeTextFile(path, withDecodedDescriptors(await Deno.readTextFile(path)));
}
