import { moduleUrl } from "../runtime/deno/modules.ts";
import { FORMATS, type Formats, OLDEST_FORMATS } from "../runtime/lib/formats.ts";

/** Version of this program and its runtime. */
export interface VersionInfo {
  version: string;
  /** Git commit, with `-modified` for uncommitted changes; "unknown" outside a repository. */
  commit: string;
  /** Kind of build: "compiled", "self-extracting", "npm" for the client's package, or "source" in a checkout. */
  build: string;
  deno: string;
  v8: string;
  /** Operating system and architecture, such as `linux/x86_64`. */
  platform: string;
  /**
   * Versions of the data and protocol formats that this build writes. The `upgrade` command of other builds
   * reads them.
   */
  formats: Formats;
  /** The oldest format versions that this build can read. */
  oldestFormats: Formats;
}

/**
 * Returns the version of this program. Builds read it from the file that tools/build.sh writes beside the bundle. A source checkout
 * reads it from deno.json.
 */
export function versionInfo(): VersionInfo {
  const runtime = {
    deno: Deno.version.deno,
    v8: Deno.version.v8,
    platform: `${Deno.build.os}/${Deno.build.arch}`,
  };
  let built: { version: string; commit: string; build: string };
  try {
    built = JSON.parse(Deno.readTextFileSync(new URL("./build.json", moduleUrl(import.meta))));
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
    built = { version: sourceVersion(), commit: "unknown", build: "source" };
  }
  return { ...built, ...runtime, formats: FORMATS, oldestFormats: OLDEST_FORMATS };
}

/** Returns the output of `hypercore version`. */
export function versionText({ version, commit, build, deno, v8, platform } = versionInfo()): string {
  return `hypercore ${version}\ncommit ${commit}\nbuild ${build}\ndeno ${deno} (v8 ${v8})\nplatform ${platform}`;
}

function sourceVersion(): string {
  return JSON.parse(Deno.readTextFileSync(new URL("../deno.json", import.meta.url))).version;
}
