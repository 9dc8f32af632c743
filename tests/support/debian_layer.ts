/** Lets the loader find libraries outside the usual directories, such as those of a newer compiler. */
const LOADER_CACHE = "/etc/ld.so.cache";

/** Files of this machine's Debian packages to include in a layer. */
export interface DebianLayerOptions {
  /** Absolute paths of programs and shared objects; the libraries that they need are added. */
  programs: readonly string[];
  /** Absolute paths of further files, and of directories with all their content. */
  files?: readonly string[];
}

/**
 * Returns the tar of an image layer with programs of installed Debian packages, so that tests run real
 * software without a registry. Files belong to root; symbolic links are replaced by their targets.
 */
export async function debianLayer(options: DebianLayerOptions): Promise<Uint8Array<ArrayBuffer>> {
  const { programs, files = [] } = options;
  const linked = new TextDecoder().decode(await output("ldd", programs));
  const libraries = [...linked.matchAll(/(?:=> |^\s+)(\/\S+) \(0x/gm)].map(([, path]) => path);
  // Docker refuses a layer that has a file twice.
  const paths = [...new Set([...programs, ...files, ...libraries, LOADER_CACHE])]
    .filter((path) => !files.some((dir) => path.startsWith(`${dir}/`))).map((path) => path.slice(1)).sort();
  return await output("tar", [
    ...["--create", "--dereference", "--hard-dereference", "--directory=/", "--sort=name", "--mtime=@0"],
    ...["--numeric-owner", "--owner=0", "--group=0", "--", ...paths],
  ]);
}

/** Returns the tar of a layer with Debian packages and their dependencies, which need not be installed. Their scripts have not run. */
export function packagesLayer(...packages: string[]): Promise<Uint8Array<ArrayBuffer>> {
  return fetchedLayer("debian-root.sh", packages);
}

/** Runs a script of tools/ that prints the path of a layer's tar, and returns that tar. */
export async function fetchedLayer(tool: string, args: readonly string[]): Promise<Uint8Array<ArrayBuffer>> {
  const script = new URL(`../../tools/${tool}`, import.meta.url).pathname;
  return await Deno.readFile(new TextDecoder().decode(await output(script, args)).trim());
}

async function output(program: string, args: readonly string[]): Promise<Uint8Array<ArrayBuffer>> {
  const { code, stdout, stderr } = await new Deno.Command(program, { args: [...args] }).output();
  if (code === 0) return stdout;
  throw new Error(`${program} ended with ${code}: ${new TextDecoder().decode(stderr)}`);
}
