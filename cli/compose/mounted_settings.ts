/** Reads the configuration files that a service mounts from its project, so that they can be searched. */

import { basename } from "node:path";
import { decodeText } from "../../runtime/lib/text_files/decode.ts";
import { openPath, resolvePath } from "../../runtime/trees/resolved_paths.ts";

/** Maximum number of files and directories that are opened per mount. The search is breadth-first. */
const MAX_MOUNTED_ENTRIES = 500;
const MAX_FILE_BYTES = 256 << 10;
/** Matches the names of configuration files. Other files may be data or logs, which nothing relies on. */
const CONFIGURATION =
  /\.(conf|config|cfg|cnf|ini|toml|ya?ml|properties|vcl|template)$|^(Caddyfile|Corefile|hosts)$/;
/** Matches the entries of a directory that no service reads as its configuration. */
const SKIPPED = /^\.|^node_modules$|compose.*\.ya?ml$/;
const COMMENT = /(^\s*(;|\/\/)|(^|\s)#).*$/gm;

/** A configuration value that is passed to a service, with the Compose key or the file that defines it. */
export interface Setting {
  path: string;
  text: string;
}

/**
 * Returns the text of the configuration files at or below the absolute path `root`, without their comments.
 * Skips symbolic links below `root`, and files that are large or unreadable.
 */
export function mountedSettings(root: string): Setting[] {
  const settings: Setting[] = [];
  const paths = [resolvePath(root).realPath];
  for (const path of paths) {
    try {
      using opened = openPath({ realPath: path });
      const { isDirectory, isFile, size } = opened.stat;
      if (isFile && size <= MAX_FILE_BYTES && CONFIGURATION.test(basename(path))) {
        const text = decodeText(opened.read(MAX_FILE_BYTES));
        settings.push({ path, text: text.replace(COMMENT, "") });
      }
      for (const { name } of isDirectory ? Deno.readDirSync(opened.path) : []) {
        if (paths.length >= MAX_MOUNTED_ENTRIES) break;
        if (!SKIPPED.test(name)) paths.push(`${path}/${name}`);
      }
    } catch {
      continue; // a missing or unreadable source is reported when the mounts are planned
    }
  }
  return settings;
}
