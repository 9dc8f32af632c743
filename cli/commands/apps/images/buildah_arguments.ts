import { readDockerfiles } from "../../../compose/build.ts";
import type { ImageBuild } from "../../../compose/types.ts";
import { printable } from "../../../output/mod.ts";
import type { Note } from "../../../output/notes.ts";

/** Matches a repository without tag or digest, which is the only kind of external cache that buildah has. */
const REPOSITORY = /^(?:type=registry,ref=)?((?:[\w.-]+:\d+\/)?[\w./-]+)$/;

/**
 * Adapts the arguments of `docker build` to buildah, with which podman builds too. Returns them with a note for the user about each
 * difference.
 */
export function buildahArguments(build: ImageBuild): { args: string[]; notes: Note[] } {
  const args: string[] = [];
  const notes: Note[] = [];
  const note = (text: string) =>
    notes.push({ kind: "detail", text: printable(`${build.image}: ${text}`, Infinity) });
  for (const rest = [...build.arguments]; rest.length > 0;) {
    const flag = rest.shift()!;
    if (flag !== "--cache-from" && flag !== "--cache-to") {
      args.push(flag);
      continue;
    }
    // Pass on only the caches that buildah supports. The Compose specification requires builders to ignore
    // other caches rather than fail.
    const cache = rest.shift()!;
    const repository = REPOSITORY.exec(cache)?.[1];
    if (repository !== undefined) args.push(flag, repository);
    else {
      note(
        `${flag} ${cache} is ignored: buildah and podman accept only a repository without a tag as a cache`,
      );
    }
  }
  const reason = args.includes("--no-cache") ? undefined : whyUncached(build);
  if (reason !== undefined) {
    args.unshift("--no-cache");
    note(
      `it is built without the layer cache, because ${reason} RUN --mount=type=bind, whose changes buildah and podman can miss`,
    );
  }
  return { args, notes };
}

function whyUncached(build: ImageBuild): string | undefined {
  // Podman runs a Dockerfile named *.in through the C preprocessor, so its final content is unknown.
  const isPreprocessed = build.inputs?.some(({ role, argument }) =>
    role === "dockerfile" && argument!.endsWith(".in")
  );
  const texts = isPreprocessed ? [] : readDockerfiles(build);
  if (texts.length === 0) return "its Dockerfile cannot be read in advance and may have";
  return texts.some(hasBindMount) ? "its Dockerfile has" : undefined;
}

/**
 * Whether a Dockerfile may have a `RUN --mount` of the type bind. Every mount without another literal type
 * counts, because bind is the default and the type can be a variable.
 */
function hasBindMount(dockerfile: string): boolean {
  const text = dockerfile.replace(/^[ \t]*#.*\r?\n/gm, "").replace(/[\\`][ \t]*\r?\n/g, "").replace(
    /["']/g,
    "",
  );
  return text.matchAll(/--mount=(\S*)/gi).some(([, fields]) =>
    !fields.split(",").some((field) => /^type=(cache|secret|ssh|tmpfs)$/.test(field))
  );
}
