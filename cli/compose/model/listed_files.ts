import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import { openPath, resolvePath } from "../../../runtime/trees/resolved_paths.ts";
import { MAX_FILE_BYTES } from "../limits.ts";

/** Reports whether a variable file sets COMPOSE_FILE. The file may belong to another program, so it need not be valid. */
export function setsComposeFile(path: string): boolean {
  try {
    using file = openPath(resolvePath(path));
    return /^[ \t]*(export[ \t]+)?COMPOSE_FILE[ \t]*[=:]/m.test(decodeText(file.read(MAX_FILE_BYTES)));
  } catch {
    return false; // An unreadable file must not break commands that need no project.
  }
}
