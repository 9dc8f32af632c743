import { dirname, join } from "node:path";
import { UsageError } from "../exit.ts";
import { readApplication } from "./mod.ts";
import type { ComposeApplication, ComposeInput } from "./types.ts";
import { planMountsOffline } from "../commands/apps/mounts/mod.ts";
import type { CopyPlan } from "../commands/apps/mounts/copies.ts";

/**
 * Files that a test creates in a new directory, by path. `null` creates a subdirectory, and `link` a symbolic
 * link.
 */
export type TestFiles = Readonly<Record<string, string | Uint8Array | null | { link: string }>>;

/**
 * Reads an application from files in a temporary directory named `shop`. Plans the mounts as if deploying
 * from a machine that is not a node.
 */
export async function readFiles(
  files: TestFiles,
  input: Partial<ComposeInput> = {},
): Promise<ComposeApplication & { noteTexts: string[]; copies: CopyPlan }> {
  const root = await Deno.realPath(await Deno.makeTempDir());
  const directory = join(root, "shop");
  try {
    for (const [path, content] of Object.entries(files)) {
      const file = join(directory, path);
      await Deno.mkdir(content === null ? file : dirname(file), { recursive: true });
      if (typeof content === "string") await Deno.writeTextFile(file, content);
      else if (content instanceof Uint8Array) await Deno.writeFile(file, content);
      else if (content !== null) await Deno.symlink(content.link, file);
    }
    const defaults = { files: [], profiles: [], envFiles: [], environment: {}, cwd: directory };
    const project = readApplication({ ...defaults, ...input });
    const copies = await planMountsOffline(project, "Cannot deploy");
    return { ...project, copies, noteTexts: project.notes.map(({ text }) => text) };
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

/** Returns the message of the {@linkcode UsageError} that {@linkcode readFiles} throws for invalid files. */
export async function errorOf(files: TestFiles | string, input: Partial<ComposeInput> = {}): Promise<string> {
  try {
    await readFiles(typeof files === "string" ? { "compose.yaml": files } : files, input);
  } catch (error) {
    if (error instanceof UsageError) return error.message;
    throw error;
  }
  throw new Error("the files are accepted");
}
